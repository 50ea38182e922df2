"""Programs, ports, and what Linux counts for a process."""

import os
import re
import shutil
import socket
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
PEERS = TARGET / "peers"
HOST = "127.0.0.1"


class Failure(Exception):
    """One installation, system or measurement has failed. The others go on."""


def run(*command: object, cwd: Path | None = None, env: dict[str, str] | None = None) -> str:
    """Returns the standard output."""
    words = list(map(str, command))
    try:
        done = subprocess.run(words, cwd=cwd, env=env, capture_output=True, text=True, check=False)
    except OSError as error:
        raise Failure(f"{words[0]}: {error.strerror}") from error
    if done.returncode:
        raise Failure(f"{Path(words[0]).name}: {(done.stderr or done.stdout).strip()[-2000:]}")
    return done.stdout


def find_program(name: str) -> str | None:
    """Prefers what `--install` has installed to what is on the PATH."""
    installed = [str(PEERS / name / folder) for folder in ("bin", "usr/bin", "usr/sbin")]
    return shutil.which(name, path=os.pathsep.join([*installed, *os.get_exec_path()]))


def free_ports(count: int) -> list[int]:
    with ExitStack() as sockets:
        return [sockets.enter_context(socket.create_server((HOST, 0))).getsockname()[1] for _ in range(count)]


def is_listening(address: str) -> bool:
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


def processor_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def compiler_seconds(pid: int) -> float:
    """Processor time of a JVM's compiler threads so far; 0 for other programs."""
    ticks = 0
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):
            name, fields = (thread / "stat").read_text().rsplit(")", 1)
            if re.search(r"\(C[12] Compiler", name):
                ticks += sum(map(int, fields.split()[11:13]))
    return ticks / os.sysconf("SC_CLK_TCK")


def written_bytes(pid: int) -> int:
    """What the process and its finished children have given the disk to write, also through mapped files."""
    counters = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(counters["write_bytes"])


def disk_bytes(folder: Path) -> int:
    """Allocated blocks: holes do not count, and a file with several names counts once. Files may vanish meanwhile."""
    blocks: dict[int, int] = {}
    for parent, _, files in os.walk(folder):
        for file in files:
            with suppress(FileNotFoundError):
                found = Path(parent, file).lstat()
                blocks[found.st_ino] = found.st_blocks
    return sum(blocks.values()) * 512
