"""A real node converts its store at its start, while its peers and clients know that it is down."""

import socket

import pytest

from kvorum.base.config import NodeConfig
from kvorum.model.key_hashing import engine_key
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.server.disk.engine_migration import migrate
from kvorum.storage.stored_keys import table_key
from tests.support.command_line import kvorum
from tests.support.mentions import assert_mentions
from tests.support.old_stores import engine_folders, engine_of
from tests.support.processes.broken_node import break_nodes
from tests.support.processes.cluster import running_cluster
from tests.support.waiting import wait_until

VALUES = {f"key {number}": b"%d" % number * 20 for number in range(200)}


def test_conversion_is_visible_survives_a_stop_and_a_kill_and_repairs_a_corrupt_record(
    monkeypatch, tmp_path
):
    with running_cluster(engine="", config={"flush_bytes": 20_000}) as cluster:
        node, data = cluster.processes["c"], cluster.data_dir("c")
        with cluster.connect() as client:
            client.table("default").set_many(VALUES, w=3)
            client.table("default").set_many({f"later {key}": b"flush" for key in VALUES}, w=3)
        assert node.stop() == 0
        migrate(data, "lmdb", NodeConfig(), lambda done, total: None)
        (data / "store" / "keep-engine").unlink()
        place = table_key(engine_key(cluster.topology.hash_key, DEFAULT_TABLE_ID, b"key 0", b""))
        with engine_of(data) as engine:
            engine.commit([], [], [(place, engine.get(place)[:-2] + b"??")])

        for end in (node.stop, node.kill):
            with monkeypatch.context() as patch, cluster.connect("a") as client:
                break_nodes(patch, tmp_path, "convert_forever")
                starts = node.log.read_text().count("conversion_started")
                node.start()
                wait_until(
                    lambda starts=starts: node.log.read_text().count("conversion_started") > starts,
                    "c does not convert its store",
                )
                wait_until(lambda: client.status("a").converting.get("c"), "a knows no progress")
            assert_mentions(kvorum("status", "-N", cluster.addresses[0]).out, "c is converting")
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection((node.member.host, node.member.port))
            end()

        cluster.start_again("c")
        assert engine_folders(data) == ["engine-rocksdb"]
        with cluster.connect(timeout_seconds=60) as client:
            status = client.status("c")
            assert (status.clean_start, status.damage) == (True, [])
            assert status.counters["quarantined"] == 1

            def has_all_values():
                copies = client.local_get_many("default", list(VALUES), node="c")
                return [copy.values for copy in copies] == [(one,) for one in VALUES.values()]

            wait_until(has_all_values, "the corrupt record is not repaired")
            assert client.status("a").converting == {}
