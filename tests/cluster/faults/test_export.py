"""Exports and listings on real nodes contain every record once, also if a node is killed."""

import json
import subprocess
import sys
from itertools import islice

from tests.support.processes.cluster import RunningCluster

# Enough data for several rounds of pages, and one value that is too large for a page.
VALUES = {f"key-{number}": f"{number:<8000}" for number in range(1000)} | {"large": "x" * 200_000}


def test_export_is_complete_and_a_listing_survives_a_killed_node(on_disks: RunningCluster) -> None:
    with on_disks.connect(timeout_seconds=60.0) as client:
        client.create_table("exported", w=3, sloppy=False)
        table = client.table("exported")
        table.put_many((key, value.encode()) for key, value in VALUES.items())

        def gets() -> int:
            return sum(client.status(name).counters["gets"] for name in "abc")

        before = gets()
        command = [sys.executable, "-m", "kvorum", "export", "--table", "exported"]
        command += ["--nodes", on_disks.processes["a"].address]
        output = subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout
        exported = [(line["key"], line["value"]) for line in map(json.loads, output.splitlines())]
        assert sorted(exported) == sorted(VALUES.items())
        assert gets() - before < len(VALUES), "no record was read in a page"

        records = table.records()
        listed = list(islice(records, 100))
        on_disks.kill("b")
        listed += records
        assert [(record.key.decode(), record.value.decode()) for record in listed] == exported
