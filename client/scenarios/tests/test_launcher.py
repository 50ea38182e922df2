"""What `scripts/cluster` must get right for the other scenarios to restart their nodes."""

import ctypes
import os
import signal
import time

import pytest

from support import Cluster, background

PTRACE_DETACH, PTRACE_SEIZE, PTRACE_O_TRACEEXIT = 17, 0x4206, 0x40


def ptrace(request, pid, data=0):
    return ctypes.CDLL(None).ptrace(*map(ctypes.c_long, [request, pid, 0, data]))


def test_up_restarts_a_node_that_was_killed_and_has_not_ended_yet(tmp_path):
    with Cluster(tmp_path, 1) as cluster:
        pid = int(cluster.read(1, "pid"))
        # A tracer holds the process at its exit, as a busy disk or processor does.
        if ptrace(PTRACE_SEIZE, pid, PTRACE_O_TRACEEXIT) != 0:
            pytest.skip("this user may not trace the node")
        os.kill(pid, signal.SIGKILL)
        restarted = background(cluster.run, "up")
        time.sleep(2)
        ptrace(PTRACE_DETACH, pid)
        restarted.result(120)
        assert int(cluster.read(1, "pid")) != pid


def test_a_cluster_leaves_other_clusters_their_ports_and_frees_its_own(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    (claims := tmp_path / f"starling-ports-{os.getuid()}").mkdir()
    for port in range(20000, 30000):
        # The last thousand belong to a cluster that was deleted.
        (claims / str(port)).symlink_to(tmp_path if port < 29000 else tmp_path / "deleted")

    with Cluster(tmp_path / "cluster", 1) as cluster:
        ports = [cluster.read(1, name).split(":")[1] for name in ["address", "kafka"]]
        assert all(int(port) >= 29000 and (claims / port).exists() for port in ports)
    assert not any((claims / port).is_symlink() for port in ports)
