"""Runs the drill: damages one node at a time, and checks the reads and all replicas."""

import os
from collections import Counter
from contextlib import closing
from random import Random
from unittest import mock

from tests.support.damage.faults import damage_a_file, read_files
from tests.support.damage.healing import Healing, paused, refills_of
from tests.support.damage.workload import Workload
from tests.support.processes.cluster import running_cluster

SETTINGS = {"flush_bytes": 16 << 10, "reconnect_last_ms": 200, "stop_drain_ms": 0}


def run_drill(engine, faults, seed, report, release=""):
    """Inject faults, and return their outcomes. ``release`` is the folder of another build."""
    settings = SETTINGS if release else SETTINGS | {"refills_per_day_max": 2 * faults}
    random, outcomes = Random(seed), Counter()
    with (
        mock.patch.dict(os.environ, {"PYTHONPATH": release} if release else {}),
        running_cluster(engine=engine, config=settings, partitions=8, dynamodb=True) as cluster,
        cluster.connect(timeout_seconds=5) as client,
        closing(Workload(cluster, client, Random(seed))) as workload,
        closing(Healing(cluster, client)) as healing,
    ):
        drill = Drill(cluster, healing, workload, random)
        for number in range(1, faults + 1):
            outcome = drill.run_round(lambda text, number=number: report(f"{number:4} {text}"))
            outcomes[outcome] += 1
        workload.check_changes()
        report(f"{workload.failed_calls:,} of {workload.calls:,} calls failed and were repeated")
    return outcomes


class Drill:
    def __init__(self, cluster, healing, workload, random):
        self._cluster = cluster
        self._healing = healing
        self._workload = workload
        self._random = random

    def run_round(self, report):
        """Damage one node, and return how the cluster has dealt with that."""
        random, workload, nodes = self._random, self._workload, self._cluster.processes
        healing, node = self._healing, nodes[random.choice(sorted(nodes))]
        refills = {name: refills_of(one) for name, one in nodes.items()}
        state = random.choice(("running", "running", "killed", "stopped"))
        with paused(node):
            earlier = read_files(node.data)
        workload.replace_temporary_keys()
        workload.write(4)
        if any(node.data.glob("engine-rocksdb")) and not any(node.data.glob("*/*.sst")):
            node.stop()  # RocksDB writes its first sorted file when it is opened again.
            healing.wait_for_health(node)
        if state != "running":
            (node.kill if state == "killed" else node.stop)()
        with paused(node):
            kind, place = damage_a_file(node.data, earlier, random)
        report(f"{kind} {place} of the {state} node {node.name}")
        healing.wait_until_solved(node, lambda: [] if node.listens() else ["it does not listen"])
        workload.check()
        workload.write(4)
        healing.wait_for_health(node)
        if refills_of(node) == refills[node.name]:
            workload.check()
            # A start after a crash reads all files, which saves the wait for the weekly scrub.
            node.kill()
        healing.wait_until_solved(node, lambda: healing.obstacles() or self._differences())
        workload.check()
        others = [one for one in nodes.values() if one is not node]
        assert all(one.running and refills_of(one) == refills[one.name] for one in others), (
            "harmed replica: a node with intact files has stopped"
        )
        return "refilled" if refills_of(node) > refills[node.name] else "needed no refill"

    def _differences(self):
        """Compare the values in the files of all nodes, and check that every row is readable."""
        values = []
        for node in self._cluster.processes.values():
            values.append(self._healing.stored_values(node))
            if isinstance(values[-1], str):
                return [f"the files of {node.name} are damaged: {values[-1]}"]
        return [] if values[0] == values[1] == values[2] else ["the replicas differ"]
