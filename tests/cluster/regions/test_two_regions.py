"""Starts two regions with ``kvorum up``, partitions the network, heals it and removes a region."""

from pathlib import Path

import kvorum
from kvorum.client.sync_client import Client
from tests.support.command_line import kvorum as typed
from tests.support.mentions import assert_mentions
from tests.support.processes.cluster import up
from tests.support.processes.ports import free_port_range
from tests.support.waiting import wait_until

KEYS = [f"k{number}" for number in range(40)]
INVALID_COMMANDS = (
    (("up", "--cut", "asia"), "no region asia", "eu, us"),
    (("up", "--cut", "eu,us"), "--cut", "all regions"),
    (("region", "remove", "asia"), "no region 'asia'", "eu, us"),
    (("region", "remove", "us", "--undo"), "us is not leaving"),
    (("leave", "c", "--region", "us"), "kvorum region remove"),
)


def tags(client: Client) -> list[set[str]]:
    """Return the sets of all keys, as read in the client's region."""
    return [client.sets("tags")[key].read() for key in KEYS]


def test_regions_converge_after_a_network_partition_and_one_can_leave(tmp_path: Path) -> None:
    port = free_port_range(4)
    options = ("--regions", "eu,us", "--nodes", "2", "--partitions", "16", "--engine", "memory")
    with up(tmp_path, port, *options) as (_, ready):
        eu_node, us_node = (ready["nodes"][name]["address"] for name in "ac")

        def run_command(*words: str) -> tuple[int, str]:
            more = ("--data", str(tmp_path)) if words[0] == "up" else ("--nodes", eu_node)
            result = typed(*words, *more)
            return result.code, result.out + result.err

        for words, *terms in INVALID_COMMANDS:
            code, output = run_command(*words)
            assert code in (1, 2), output
            assert_mentions(output, *terms)
        with kvorum.connect(eu_node) as eu, kvorum.connect(us_node) as us:
            eu.create_table("tags", resolution="set")
            for key in KEYS:
                eu.sets("tags")[key].add("old")
            before = [{"old"}] * len(KEYS)
            wait_until(lambda: tags(us) == before, "the writes have not crossed")
            code, output = run_command("up", "--cut", "us")
            assert code == 0
            assert_mentions(output, "eu and us", "cannot reach")
            for number, key in enumerate(KEYS):
                eu.sets("tags")[key].add("eu")
                us.sets("tags")[key].add("us")
                if number % 2:
                    eu.sets("tags")[key].discard("old")
            assert {"old", "us"} in tags(us)
            assert {"eu"} in tags(eu)
            assert run_command("up", "--heal") == (0, "all regions are connected\n")
            merged = [{"eu", "us", "old"}, {"eu", "us"}] * (len(KEYS) // 2)
            wait_until(lambda: tags(eu) == tags(us) == merged, "the regions are not equal")
        code, output = run_command("backup", str(tmp_path / "backups"))
        assert (code, f"{len(KEYS)} records in" in output) == (0, True), output
        code, output = run_command("region", "remove", "us")
        assert (code, "us has left" in output) == (0, True)
        with kvorum.connect(eu_node) as eu:
            assert [member.name for member in eu.learn_topology().members] == ["a", "b"]
            assert tags(eu) == merged
        code, output = run_command("region", "remove", "eu")
        assert (code, "eu is the only region" in output) == (1, True)
