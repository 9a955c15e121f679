"""The edit of a map does not replace a write that arrives between its check and its put."""

import asyncio
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from kvorum import JSON, Conflict, aconnect
from kvorum.api.admin.data_page.record_editor import ChangeWish, change_elements
from kvorum.client.ops.requests import Put
from kvorum.model.quorum import Resolution
from kvorum.testing import Cluster

BEFORE = {"book": 1, "ink": 1}


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster() as running:
        running.client().create_table("carts", resolution="map")
        cart(running).update(BEFORE)
        yield running


def cart(cluster: Cluster) -> Any:
    return cluster.client().maps("carts", values=JSON)["k"]


def save(cluster: Cluster, after: dict[str, Any], *intrusions: Callable[[Any], object]) -> None:
    """Save an edit as the page does. Another client runs an intrusion before each of the puts."""
    remaining = list(intrusions)

    async def run() -> None:
        async with aconnect(cluster.addresses) as client:

            async def run_put(put: Put[Any]) -> Any:
                if remaining:
                    await cast(Any, remaining.pop(0)(client.maps("carts", values=JSON)["k"]))
                return await client.runtime.run(put)

            async def intruded(credentials: object) -> Any:
                runtime = SimpleNamespace(run=run_put)
                return SimpleNamespace(table=client.table, runtime=runtime, topology=topology)

            topology = cluster._world.running[0].node.ring.topology
            api = SimpleNamespace(
                cluster=SimpleNamespace(client=intruded),
                sloppy_for=lambda table: None,
                resolution_of=lambda table: Resolution.MAP,
            )
            wish = ChangeWish("carts", "k", BEFORE, after, if_unchanged=True)
            body = msgspec.json.decode(msgspec.json.encode(wish), type=ChangeWish)
            request = SimpleNamespace(body=body, credentials=None)
            await change_elements(cast(Any, api), cast(Any, request))

    asyncio.run(run())


@pytest.mark.parametrize(
    ("after", "written", "removed", "expected"),
    [
        ({"book": 3, "ink": 1}, {"book": 2}, [], {"book": 2, "ink": 1}),
        ({"ink": 1}, {"book": 2}, [], {"book": 2, "ink": 1}),
        ({"book": 3, "ink": 3}, {}, ["book"], {"ink": 1}),
        (BEFORE | {"lamp": 3}, {"lamp": 2}, [], BEFORE | {"lamp": 2}),
        ({"book": 3, "ink": 1}, {}, ["book", "ink"], {}),
    ],
)
def test_concurrent_change_of_an_edited_field_is_a_conflict(
    cluster: Cluster,
    after: dict[str, int],
    written: dict[str, int],
    removed: list[str],
    expected: dict[str, int],
) -> None:
    with pytest.raises(Conflict):
        save(cluster, after, lambda other: other.change(written, removed))
    assert cart(cluster).read() == expected


def test_constant_writes_of_other_fields_are_no_conflict(cluster: Cluster) -> None:
    save(cluster, {"book": 3, "ink": 1}, *[lambda other: other.update({"ink": 2})] * 5)
    assert cart(cluster).read() == {"book": 3, "ink": 2}


def test_field_that_was_written_again_with_its_value_is_no_conflict(cluster: Cluster) -> None:
    save(cluster, {"book": 3, "ink": 1}, lambda other: other.update(BEFORE))
    assert cart(cluster).read() == {"book": 3, "ink": 1}


def test_edit_is_saved_although_the_first_owner_has_missed_writes(cluster: Cluster) -> None:
    connected = cart(cluster)
    for node in "abc":
        cluster.kill(node)
        connected.update(BEFORE)
        cluster.start(node, at_once=True)
        save(cluster, {"book": 3})
        assert cart(cluster).read() == {"book": 3}


def test_edit_that_is_sent_as_a_json_value_keeps_all_digits(cluster: Cluster) -> None:
    save(cluster, BEFORE | {"total": msgspec.Raw(b"12345678901234567.89")})
    stored = cluster.client().table("carts").get("k").data
    assert any(field.endswith(b"total12345678901234567.89") for field in stored)
