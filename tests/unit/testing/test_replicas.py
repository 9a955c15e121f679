"""Other tests rely on ``mismatched_keys``, so it must detect wrong and missing values."""

import kvorum
from kvorum.testing import Cluster
from tests.support.replica_comparison import mismatched_keys


def test_replica_comparison_detects_unexpected_and_missing_values() -> None:
    with Cluster(), kvorum.connect() as client:
        table = client.table("default")
        table.put_many([("twice", b"one"), ("twice", b"two", None), ("once", b"one")], w=3)
        assert mismatched_keys(client, {"twice": ["two", "one"], "once": ["one"]}) == []
        assert mismatched_keys(client, {"twice": ["one"], "once": ["two"], "never": ["one"]}) == [
            "twice",
            "once",
            "never",
        ]
        assert mismatched_keys(client, {"twice": None, "once": None, "never": None}) == []
