"""Applications can mock the client's objects and exceptions in the usual ways."""

import asyncio
from unittest import mock

import pytest

import kvorum
from kvorum.testing import Cluster

ERRORS = [
    kind
    for kind in (getattr(kvorum, name) for name in kvorum.__all__)
    if isinstance(kind, type) and issubclass(kind, kvorum.KvorumError)
]


@pytest.mark.parametrize("error", ERRORS)
def test_exception_class_works_as_a_side_effect(error):
    with pytest.raises(error):
        mock.Mock(side_effect=error)()


def patch_all_methods(client):
    tables = [client.sets("a"), client.maps("a"), client.counters("a")]
    for target in (client, client.table("a"), client.lock("a"), *tables, *(t["k"] for t in tables)):
        methods = [name for name in dir(target) if callable(getattr(type(target), name, None))]
        for name in (name for name in methods if not name.startswith("_")):
            with mock.patch.object(target, name, autospec=True) as patched:
                assert getattr(target, name) is patched


def test_methods_of_one_object_can_be_patched():
    async def with_asyncio():
        async with kvorum.aconnect() as client:
            patch_all_methods(client)

    with Cluster(1), kvorum.connect() as client:
        patch_all_methods(client)
        asyncio.run(with_asyncio())
        table = client.table("default")
        with mock.patch.object(table, "set", side_effect=kvorum.OutcomeUnknown):
            with pytest.raises(kvorum.OutcomeUnknown):
                table["key"] = b"value"
            client.table("default")["key"] = b"other"
        assert table["key"] == b"other"
