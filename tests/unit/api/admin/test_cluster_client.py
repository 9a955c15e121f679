"""The client through which a node's admin port queries the other nodes."""

import asyncio
from types import SimpleNamespace
from typing import Any, Self

import pytest

from kvorum.api.admin import cluster_client as cluster
from kvorum.client.net.credentials import format_connection_url
from kvorum.errors import KvorumError, NotAllowed
from kvorum.wire.messages import StatusAnswer
from tests.support.fakes.recording import OneNode


class FakeClient:
    """A client of a cluster that is migrating to TLS.

    Node a accepts both kinds of connection, b accepts only TLS, and c has no TLS yet.
    """

    topology = None
    answer = OneNode().node.status(0)

    def __init__(self, address: str, *, secure: str, **_: Any) -> None:
        self._refuses = "c" if secure else "b"

    async def connect(self) -> Self:
        return self

    async def statuses(self) -> dict[str, StatusAnswer | KvorumError]:
        refused = NotAllowed("it speaks something else")
        return {name: refused if name == self._refuses else self.answer for name in "abc"}

    async def close(self) -> None:
        """Do nothing, because the fake has no connections."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


@pytest.mark.parametrize("plain_too", [True, False])
def test_statuses_include_tls_and_plaintext_nodes_during_tls_migration(
    monkeypatch: pytest.MonkeyPatch, plain_too: bool
) -> None:
    monkeypatch.setattr(cluster, "AsyncClient", FakeClient)

    async def ask() -> cluster.Statuses:
        security: Any = SimpleNamespace(file="cluster.pem", plain_too=plain_too, new_files=0)
        cluster_client = cluster.Cluster("a:1", "", security)
        _, statuses = await cluster_client.statuses()
        await cluster_client.close()
        return statuses

    answered = [isinstance(status, StatusAnswer) for status in asyncio.run(ask()).values()]
    assert answered == [True, True, plain_too]


def test_key_of_a_user_is_sent_only_to_nodes_of_the_new_ca(monkeypatch: pytest.MonkeyPatch) -> None:
    """During a rotation, the file also has the old CA, with which a thief can pose as a node."""
    addresses = []

    def new_client(address: str, **options: Any) -> FakeClient:
        addresses.append(address)
        return FakeClient(address, **options)

    async def ask() -> None:
        security: Any = SimpleNamespace(file="cluster.pem", ca=b"new CA", new_files=1)
        cluster_client = cluster.Cluster("a:1", "", security)
        await cluster_client.client(("shop.2", "key"))
        await cluster_client.close()

    monkeypatch.setattr(cluster, "AsyncClient", new_client)
    asyncio.run(ask())
    assert addresses == [format_connection_url("a:1", b"new CA", "shop.2", "key")]


def test_clients_are_replaced_with_the_certificates_and_closed_when_idle(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    open_now: list[FakeClient] = []

    class CountedClient(FakeClient):
        async def connect(self) -> Self:
            open_now.append(self)
            return self

        async def close(self) -> None:
            open_now.remove(self)

    monkeypatch.setattr(cluster, "AsyncClient", CountedClient)
    monkeypatch.setattr(cluster, "IDLE_SECONDS", 0)

    async def ask() -> list[int]:
        security: Any = SimpleNamespace(file="cluster.pem", plain_too=False, new_files=0)
        cluster_client = cluster.Cluster("a:1", "", security)
        counts = []
        for number in (0, 0, 1):
            security.new_files = number
            await cluster_client.client()
            counts.append(len(open_now))
        for _ in range(5):
            latest = await cluster_client.client()
            await asyncio.sleep(0)
        assert open_now == [latest]
        await cluster_client.close()
        return counts

    assert asyncio.run(ask()) == [1, 1, 2]
    assert open_now == []
