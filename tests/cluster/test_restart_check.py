"""``kvorum status --check`` as the gate of a rolling restart, on real processes."""

import json
import shutil

from tests.support.command_line import kvorum
from tests.support.mentions import assert_mentions
from tests.support.processes.cluster import ON_DISK, running_cluster

KEYS = [f"k{number}" for number in range(40)]


def test_replacing_each_disk_after_a_passing_status_check_loses_no_data() -> None:
    with running_cluster(engine=ON_DISK, partitions=16) as cluster:
        check = ("status", "--check", "--nodes", ",".join(cluster.addresses))
        with cluster.connect() as client:
            client.create_table("orders", resolution="atomic")
            for key in KEYS:
                client.table("default").put(key, b"plain")
                client.table("orders").put(key, b"atomic")
        for name in "abc":
            passed = kvorum(*check, "--wait", "3min")
            assert passed.code == 0
            assert_mentions(passed.out, "ok", "safe")
            cluster.kill(name)
            failed = kvorum(*check, "--json")
            result = json.loads(failed.out)
            assert (failed.code, result["safe"]) == (1, False)
            assert any(f"node {name} is unreachable" in reason for reason in result["reasons"])
            shutil.rmtree(cluster.data_dir(name))
            cluster.start_again(name)
        assert kvorum(*check, "--wait", "3min").code == 0
        with cluster.connect() as client:
            assert {client.table("default").get(key).value for key in KEYS} == {b"plain"}
            assert {client.table("orders").get(key).value for key in KEYS} == {b"atomic"}
