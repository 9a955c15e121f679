"""Run the topology propagation benchmark on a small cluster."""

from pathlib import Path

from rich.console import Console

from benchmarks.spreading import KNOWN, Plan, run


def test_topology_change_reaches_all_members_as_a_small_delta(tmp_path: Path):
    rows = run(Plan(members=30, partitions=256, epochs=2), Console(quiet=True), tmp_path)

    planned, direct, gossip = rows
    assert planned["change_bytes"] < planned["document_bytes"] / 5
    assert [direct["figure"], gossip["figure"]] == [KNOWN, KNOWN]
    assert 0 < direct["known_to_all_p50_seconds"] < gossip["known_to_all_p50_seconds"] < 15
    for row in (direct, gossip):
        assert 0 < row["bytes_per_node"] < planned["document_bytes"] / 5
