"""Runs zod.mjs, which compares a node with Zod."""

import subprocess

import starling


def test_a_node_judges_values_as_zod_does(cluster, create):
    with starling.Client(cluster.url()) as client:
        names = [create(client).name for _ in range(2)]
    subprocess.run(["node", "tests/zod.mjs", cluster.url(), *names], check=True, timeout=120)
