"""An element that a reader finds in a set can be removed, however it was encoded."""

import asyncio
import json
from collections.abc import Iterator
from dataclasses import make_dataclass
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal

import pytest

import kvorum
from kvorum.api.rest.crdt_updates import encode_change
from kvorum.cli import main
from kvorum.cli.framework import common_options
from kvorum.client.arguments import BYTES, PutOptions
from kvorum.client.ops.requests import make_change
from kvorum.model.quorum import Resolution
from kvorum.testing import Cluster

Old = make_dataclass("Grant", [("role", str)], frozen=True)
New = make_dataclass("Grant", [("role", str), ("scope", str, "all")], frozen=True)
Visit = make_dataclass("Visit", [("at", datetime)], frozen=True)
NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
SPACED = kvorum.Codec(lambda value: json.dumps(value).encode(), json.loads, "application/json")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster() as cluster:
        cluster.client().create_table("tags", resolution="set")
        yield cluster


@pytest.fixture
def client(cluster: Cluster) -> kvorum.Client:
    client = cluster.client()
    client.sets("tags")["ann"].clear()
    return client


@pytest.mark.parametrize(
    ("written_as", "written", "read_as", "element"),
    [
        (Old, Old("admin"), New, New("admin")),
        (Visit, Visit(NOON), Visit, Visit(NOON.astimezone(timezone(timedelta(hours=2))))),
        (BYTES, b"vip", kvorum.TEXT, "vip"),
        (kvorum.TEXT, "12", kvorum.JSON, 12),
        (SPACED, (1, "a"), kvorum.JSON, (1, "a")),
        (kvorum.JSON, 5.0, kvorum.JSON, 5),
        (kvorum.JSON, 5, kvorum.JSON, Decimal(5)),
    ],
)
@pytest.mark.parametrize("is_async", [False, True])
def test_element_that_is_found_can_be_removed(
    client, written_as, written, read_as, element, is_async
) -> None:
    async def discard() -> None:
        async with kvorum.aconnect() as other:
            await other.sets("tags", values=read_as)["ann"].discard(element)

    client.sets("tags", values=written_as)["ann"].add(written)
    tags = client.sets("tags", values=read_as)["ann"]
    assert element in tags
    if is_async:
        asyncio.run(discard())
    else:
        tags.remove(element)
    assert tags.read() == set()


def test_removal_takes_every_form_of_an_element_and_no_other_element(client) -> None:
    client.sets("tags", values=Old)["ann"].add(Old("admin"), Old("viewer"))
    grants = client.sets("tags", values=New)["ann"]
    grants.add(New("admin"), New("admin", "shop"))
    grants.change([New("viewer")], [New("admin"), New("viewer")])
    assert grants.read() == {New("viewer"), New("admin", "shop")}
    assert len(client.table("tags").get("ann").data) == 2


def test_changes_that_are_started_together_keep_their_order(client) -> None:
    async def change() -> set[str]:
        async with kvorum.aconnect() as other:
            tags = other.sets("tags")["ann"]
            await tags.add("a", "b")
            await asyncio.gather(
                tags.change(["c"], ["a"]), tags.clear(), tags.discard("b"), tags.add("a", "b")
            )
            assert not other.runtime.unsent_set_changes
            return await tags.read()

    assert asyncio.run(change()) >= {"a", "b"}


def fill(client: kvorum.Client) -> None:
    client.sets("tags", values=kvorum.TEXT)["ann"].add("vip", "süß", "12345", "7")
    client.sets("tags", values=BYTES)["ann"].add(b"vip", b"\xff")
    client.sets("tags", values=SPACED)["ann"].add(7, 5.0, True, "süß", (1, 2))
    client.sets("tags", values=New)["ann"].add(New("admin"))


@pytest.mark.parametrize("way", ["http", "command line"])
def test_every_element_that_is_shown_can_be_removed(
    cluster, client, way, capsys, monkeypatch
) -> None:
    def shown() -> list[str]:
        main.run(["get", "ann", "--table", "tags"])
        elements = json.loads(capsys.readouterr().out or "[]")
        return [json.dumps(element, sort_keys=True) for element in elements]

    monkeypatch.setattr(common_options, "Client", lambda *given, **named: cluster.client())
    fill(client)
    left = shown()
    for text in sorted(set(left)):
        if way == "http":
            change = encode_change(b'{"remove": [%s]}' % text.encode(), Resolution.SET)
            client.runtime.run(make_change("tags", "ann", b"", change, PutOptions()))
        else:
            assert main.run(["delete", "ann", text, "--table", "tags"]) == 0
            capsys.readouterr()
        left = [other for other in left if other != text]
        assert shown() == left


def test_command_line_prefers_json_and_reports_a_missing_element(
    cluster, client, capsys, monkeypatch
) -> None:
    monkeypatch.setattr(common_options, "Client", lambda *given, **named: cluster.client())
    tags = client.sets("tags")["ann"]
    tags.add("12345", "7", 7, "vip")
    assert main.run(["delete", "ann", "12345", "7", "vip", "absent", "--table", "tags"]) == 0
    assert tags.read() == {"7"}
    notes = capsys.readouterr().err
    assert "absent" in notes
    assert "vip" not in notes
