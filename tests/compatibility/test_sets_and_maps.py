"""Sets, maps, lifetimes and locks while one node, and some clients, run the last release."""

import os
import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, datetime
from random import Random
from typing import Any

import pytest

import kvorum
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, founding_view, make_topology
from kvorum.model.lease_record import LeaseRecord
from tests.compatibility.release_order import PREVIOUS
from tests.support.processes.cluster import RunningCluster
from tests.support.processes.ports import free_port_range
from tests.support.waiting import wait_until

HOUR = 3600

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def old_environment(source_of) -> dict[str, str]:
    return os.environ | {"PYTHONPATH": str(source_of(PREVIOUS))}


@pytest.fixture(scope="module")
def cluster(source_of, tmp_path_factory) -> Iterator[RunningCluster]:
    port = free_port_range(3)
    members = tuple(Member(i + 1, name, "127.0.0.1", port + i) for i, name in enumerate("abc"))
    topology = founding_view(make_topology(members, 3, 16, os.urandom(ENTROPY_BYTES)))
    with RunningCluster(topology, tmp_path_factory.mktemp("cluster"), "lmdb", []) as running:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PYTHONPATH", str(source_of(PREVIOUS)))
            running.processes["c"].start()
        running.processes["a"].start()
        running.processes["b"].start()
        running.wait_until_ready(whole=True)
        with running.connect("a") as client:
            for kind in ("set", "map"):
                client.create_table(kind, resolution=kind, w=3)
        yield running


@pytest.fixture
def new(cluster) -> Iterator[kvorum.Client]:
    """Provide a client whose requests a current node coordinates."""
    with kvorum.Client([cluster.processes["a"].address], only_given=True) as client:
        yield client


@pytest.fixture
def old(cluster) -> Iterator[kvorum.Client]:
    """Provide a current client whose requests the old node coordinates."""
    with kvorum.Client([cluster.processes["c"].address], only_given=True) as client:
        yield client


def change(client: kvorum.Client, kind: str, key: str, add=(), remove=(), **options: Any) -> Any:
    if kind == "set":
        return client.sets(kind)[key].change(add, remove, **options)
    return client.maps(kind)[key].change(dict.fromkeys(add, 1), remove, **options)


def state(client: kvorum.Client, kind: str, key: str) -> tuple[set[str], int | None]:
    """Return the names of the elements, and the hours until they expire."""
    names = (client.sets if kind == "set" else client.maps)(kind)[key].read()
    end = client.table(kind).get(key).expires_at
    return set(names), end and round((end - datetime.now(UTC)).total_seconds() / HOUR)


@pytest.mark.parametrize("kind", ["set", "map"])
def test_changes_through_old_and_new_nodes_all_apply(new, old, kind) -> None:
    random, expected = Random(1), set()
    for _ in range(60):
        add, remove = (random.sample("abcde", random.randint(0, 2)) for _ in range(2))
        change(
            random.choice([new, old]),
            kind,
            "random",
            add,
            remove,
            ttl_seconds=HOUR if add else None,
        )
        expected = expected - set(remove) | set(add)
        lifetime = 1 if expected else None
        assert state(new, kind, "random") == state(old, kind, "random") == (expected, lifetime)


@pytest.mark.parametrize("kind", ["set", "map"])
@pytest.mark.parametrize(("writer", "remover"), [("new", "old"), ("old", "new")])
def test_removal_keeps_the_lifetime_if_a_new_node_takes_part(new, old, kind, writer, remover):
    clients = {"new": new, "old": old}
    change(clients[writer], kind, writer, ["user"], ttl_seconds=HOUR)
    change(clients[writer], kind, writer, ["flash"], ttl_seconds=5 * HOUR)
    change(clients[remover], kind, writer, remove=["flash"])
    assert state(new, kind, writer) == state(old, kind, writer) == ({"user"}, 5)


@pytest.mark.parametrize("kind", ["set", "map"])
def test_old_node_honors_a_lifetime_that_a_new_node_has_set(new, old, kind) -> None:
    change(old, kind, "expire", ["a", "b"])
    for hours in (5, 2):
        change(new, kind, "expire", ttl_seconds=hours * HOUR)
        assert state(old, kind, "expire") == ({"a", "b"}, hours)
    change(new, kind, "expire", ttl_seconds=0.1)
    wait_until(lambda: state(old, kind, "expire") == (set(), None), "the old node has the key")


def test_old_node_removes_an_element_in_another_encoding(new, old) -> None:
    new.sets("set", values=kvorum.TEXT)["codec"].add("12", "13")
    old.sets("set")["codec"].discard(12)
    assert new.sets("set")["codec"].read() == {13}


@pytest.mark.parametrize("options", [[], ["--blind"]])
@pytest.mark.parametrize("node", "ac")
def test_numbers_that_the_old_release_has_rounded_are_removed_by_their_text(
    cluster, old_environment, new, node, options
) -> None:
    def run(environment: dict[str, str] | None, command: str, *words: str) -> None:
        place = ["numbers", "--table", "set", "--nodes", cluster.processes[node].address]
        line = [sys.executable, "-m", "kvorum", command, *place, *words]
        subprocess.run(line, env=environment, check=True)

    numbers = ["1.10", "1234e56", "12345678901234567.89", "[0.10000000000000001]"]
    run(old_environment, "add", "kept", *numbers)
    run(None, "delete", *numbers, "--via", *options)
    assert new.sets("set")["numbers"].read() == {"kept"}


@pytest.mark.parametrize("kind", ["set", "map"])
def test_export_of_the_old_release_replaces_elements_and_lifetimes(
    cluster, old_environment, new, kind, tmp_path
) -> None:
    def run(command: str, environment: dict[str, str] | None, *words: str) -> None:
        arguments = [str(tmp_path / "rows.jsonl"), "--table", kind, *words]
        nodes = ["--nodes", cluster.processes["c"].address]
        line = [sys.executable, "-m", "kvorum", command, *arguments, *nodes]
        subprocess.run(line, env=environment, check=True)

    keys = [f"export-{number}" for number in range(12)]  # Enough for every node to coordinate one.
    for key in keys:
        change(new, kind, key, ["viewer"])
    run("export", old_environment, "--prefix", "export")
    for key in keys:
        change(new, kind, key, ["admin"], ttl_seconds=HOUR)
    run("import", None)
    assert [state(new, kind, key) for key in keys] == [({"viewer"}, None)] * len(keys)


def test_old_client_respects_and_takes_over_a_lock_with_a_queue(cluster, old_environment, new):
    program = (
        "import kvorum, sys\n"
        "lock = kvorum.connect(sys.argv[1]).lock('job')\n"
        "print(lock.acquire(timeout=float(sys.argv[2])), lock.token)\n"
        "lock.release()\n"
    )

    def acquire_with_old_client(timeout: str) -> list[str]:
        line = [sys.executable, "-c", program, cluster.processes["c"].address, timeout]
        return subprocess.check_output(line, env=old_environment, text=True).split()

    with new.lock("job") as lock:
        assert acquire_with_old_client("0.1") == ["False", "0"]
        locks = new.table("kvorum.locks")
        record = LeaseRecord.decode(locks.get("job").value)
        locks.set("job", record._replace(waiters=("gone",)).encode())
    is_acquired, token = acquire_with_old_client("60")
    assert is_acquired == "True"
    assert int(token) > lock.token


@pytest.mark.parametrize("resolution", ["siblings", "lww", "atomic"])
def test_update_and_touch_work_through_both_releases(new, old, resolution):
    name = new.create_table(resolution, resolution=resolution, ttl_seconds=HOUR).name
    everywhere = {} if resolution == "atomic" else {"w": 3}
    tables = [client.table(name, values=kvorum.JSON) for client in (new, old)]
    tables[0].set("key", 0, **everywhere)
    for table in tables * 2:
        table.update("key", lambda values: values[0] + 1, **everywhere)
        assert table.touch("key", kvorum.FOREVER, **everywhere)
        assert [each.get("key").expires_at for each in tables] == [None, None]
        assert table.touch("key", **everywhere)
        assert all(each.get("key").expires_at for each in tables)
    assert [table["key"] for table in tables] == [4, 4]
