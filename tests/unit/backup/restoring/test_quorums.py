"""The quorums of tables that are restored into a cluster with another replication factor."""

import json
from itertools import product

from kvorum.backup.creation.create import make_backup
from kvorum.backup.restoring.quorums import Quorums
from kvorum.testing import Cluster
from tests.support.command_line import connect_commands_to, kvorum


def test_quorums_keep_intersecting_and_change_no_more_than_necessary():
    for old_n, n in product(range(1, 8), repeat=2):
        for r, w in product(range(1, old_n + 1), repeat=2):
            new, kept = Quorums(r, w, old_n).for_replicas(n), (min(r, n), min(w, n))
            assert kept[0] <= new.r <= n
            assert kept[1] <= new.w <= n
            assert new.r + new.w == max(sum(kept), n + 1 if r + w > old_n else 0)


def test_restore_into_more_replicas_reports_the_raised_quorums(tmp_path, monkeypatch):
    with Cluster() as old:
        old.client().create_table("weak", r=1, w=1)
        old.client().create_table("seats", resolution="atomic")
        make_backup(old.client(), tmp_path, "")
    monkeypatch.setattr("kvorum.testing.cluster.DEFAULT_N", 5)
    with Cluster(5, seed=2) as new:
        connect_commands_to(new, monkeypatch)
        result = kvorum("restore", str(tmp_path), "--json")
        quorums = {table.name: (table.r, table.w) for table in new.client().tables()}
    assert (quorums["default"], quorums["weak"]) == ((3, 3), (1, 1))
    assert json.loads(result.out)["changed_quorums"] == {
        "default": {"before": {"r": 2, "w": 2, "n": 3}, "after": {"r": 3, "w": 3, "n": 5}}
    }
