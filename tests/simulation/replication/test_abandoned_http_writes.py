"""A delayed HTTP write is applied if its client still waits, and never after it has given up."""

import json
from collections.abc import Iterator
from itertools import product
from types import SimpleNamespace
from typing import Any

import pytest

from kvorum.api.http.liveness_check import POLL_SECONDS
from kvorum.model.key_hashing import engine_key
from kvorum.testing import Cluster
from tests.support.fakes.http_node import HttpNode, request
from tests.support.processes.http import HttpResponse

KEYS = [f"k{number}" for number in range(20)]


class Connection:
    """An HTTP connection to a simulated node, by default to a."""

    def __init__(self, cluster: Cluster, member: int = 1) -> None:
        self._cluster = cluster
        self._process = cluster._world.process(member)
        node: Any = self._process.node
        one: Any = SimpleNamespace(env=node.env, node=node, config=node.config)
        self._http = HttpNode(one)
        self._client = self._http.client()

    def send(self, data: bytes) -> None:
        self._process.run_turn(lambda: self._client.send(data))

    def give_up(self) -> None:
        self._client.end()

    def response(self) -> HttpResponse:
        for _ in range(1000):
            self._cluster.sleep(0.01)
            self._process.run_turn(lambda: self._http.driver.loop.ring(POLL_SECONDS))
            if replies := self._client.take_now():
                return replies[0]
        raise AssertionError("the node has not responded")


def put(key: str, **headers: str) -> bytes:
    return request("PUT", f"/tables/t/keys/{key}", b"first", **headers)


def batch(key: str, **headers: str) -> bytes:
    operation = {"op": "put", "key": {"text": key}, "value": {"text": "first"}}
    if headers:
        operation["put_id"] = headers["X_Kvorum_Put_Id"]
    encoded = json.dumps({"requests": [operation]}).encode()
    return request("POST", "/tables/t/batch", encoded, Content_Type="application/json")


def delete(key: str, **headers: str) -> bytes:
    return request("DELETE", f"/tables/t/keys/{key}", **headers)


def put_id(cluster: Cluster, age_seconds: float | None) -> dict[str, str]:
    """Return the header of a put id of this age, or no header for None."""
    if age_seconds is None:
        return {}
    return {"X_Kvorum_Put_Id": f"{int((cluster.time() - age_seconds) * 1000)}-{'ab' * 16}"}


# An id is old if the write is a retry, and dated in the future if the client's clock is ahead.
each_kind_of_id = pytest.mark.parametrize(
    ("write", "id_age"),
    [*product((put, batch, delete), (None, 0)), (put, 50), (put, -50)],
)


def status_of(response: HttpResponse) -> int:
    if response.status == 200:
        return int(json.loads(response.body)["results"][0]["status"])
    return response.status


@pytest.fixture(params=["siblings", "lww", "atomic"])
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    with Cluster(5) as running:
        running.client("b").create_table("t", resolution=request.param)
        running.client("b").table("t").put_many(dict.fromkeys(KEYS, b"zero"))
        running.sleep(2)
        yield running


def key_of(cluster: Cluster, is_owned: bool) -> str:
    """Return a key that node a owns as its first owner, or does not own at all."""
    world = cluster._world
    table = world.process(1).node.registry.by_name("t")
    for key in KEYS:
        owners = world.owners_of(engine_key(world.ring.hash_key, table.id, key.encode(), b""))
        if owners[0] == 1 if is_owned else 1 not in owners:
            return key
    raise AssertionError("no key has such owners")


@each_kind_of_id
@pytest.mark.parametrize("is_owned", [True, False])
def test_abandoned_write_does_not_replace_a_later_one(cluster, write, id_age, is_owned):
    key, connection, world = key_of(cluster, is_owned), Connection(cluster), cluster._world
    table = cluster.client("b").table("t")
    table.get(key)
    delayed = [machine for machine in world.machines.values() if machine.member != 1]
    for machine in delayed:
        machine.pause()
    connection.send(write(key, **put_id(cluster, id_age)))
    cluster.sleep(0.3)
    connection.give_up()
    cluster.pause("a", at_once=True)
    for machine in delayed:
        machine.resume()
    table.put(key, b"second", retry=True)
    cluster.start("a", at_once=True)
    status = status_of(connection.response())
    assert status != 503 or id_age is None, "an earlier attempt may have been applied"
    cluster.sleep(2)
    assert table.get(key).values == (b"second",)


@pytest.mark.parametrize(
    ("write", "id_age"), [(put, None), (batch, None), (batch, 0), (put, 50), (put, -50)]
)
@pytest.mark.parametrize("is_owned", [True, False])
def test_delayed_write_succeeds_if_its_client_still_waits(cluster, write, id_age, is_owned):
    key, connection = key_of(cluster, is_owned), Connection(cluster)
    cluster.pause("bcde", at_once=True)
    connection.send(write(key, **put_id(cluster, id_age)))
    cluster.sleep(0.4)
    cluster.start("bcde", at_once=True)
    assert status_of(connection.response()) == 204
    assert cluster.client("b").table("t").get(key).values == (b"first",)


@pytest.mark.parametrize("is_owned", [True, False])
def test_retry_with_a_put_id_does_not_replace_a_later_write(cluster, is_owned):
    key, table = key_of(cluster, is_owned), cluster.client("b").table("t")
    write = put(key, **put_id(cluster, 0))
    for member in (1, 2, 3, 4, 5):
        connection = Connection(cluster, member)
        connection.send(write)
        assert connection.response().status == 204
        if member == 1:
            table.put(key, b"second")
    assert table.get(key).values == (b"second",)


def add(key: str) -> bytes:
    return request("POST", f"/tables/t/keys/{key}", b'{"add":[1]}', Content_Type="application/json")


@pytest.mark.parametrize(
    ("resolution", "write"), [("siblings", put), ("siblings", batch), ("lww", put), ("set", add)]
)
def test_write_that_reads_first_outlasts_a_stall_of_both_peers(resolution, write):
    with Cluster() as cluster:
        cluster.client().create_table("t", resolution=resolution)
        cluster.sleep(2)
        connection = Connection(cluster)
        cluster.pause("bc", at_once=True)
        connection.send(write("k"))
        cluster.sleep(1.5)
        cluster.start("bc", at_once=True)
        assert status_of(connection.response()) == 204
        assert cluster.client("b").table("t").get("k")


def test_write_does_not_wait_for_a_frozen_raft_leader():
    with Cluster(5) as cluster:
        cluster.client().create_table("t", resolution="atomic")
        table = cluster.client().table("t")
        leaders = {key: table.put(key, b"zero").coordinator for key in KEYS}
        cluster.sleep(2)
        for key in [key for key in KEYS if leaders[key] != 1][:6]:
            leader, connection = "abcde"[table.get(key).coordinator - 1], Connection(cluster)
            if leader == "a":
                continue
            cluster.pause(leader, at_once=True)
            began = cluster.now
            connection.send(put(key))
            assert connection.response().status == 204
            assert cluster.now - began < 2_500_000
            cluster.start(leader)
