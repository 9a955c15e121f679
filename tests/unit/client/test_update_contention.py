"""Concurrent calls of ``update()`` on one key of an atomic table."""

import asyncio

import pytest

import kvorum
from kvorum.testing import Cluster


def increment_concurrently(count, **options):
    async def main():
        async with kvorum.aconnect() as client:
            await client.create_table("sums", resolution="atomic")
            sums = client.table("sums", values=kvorum.JSON)
            await sums.set("sum", 0)
            calls = [sums.update("sum", lambda old: old[0] + 1, **options) for _ in range(count)]
            results = await asyncio.gather(*calls, return_exceptions=True)
            return await sums["sum"], [
                result for result in results if isinstance(result, Exception)
            ]

    with Cluster():
        return asyncio.run(main())


def test_concurrent_updates_all_succeed():
    assert increment_concurrently(50) == (50, [])


def test_explicit_attempts_limit_the_retries():
    total, errors = increment_concurrently(3, attempts=1)
    assert total == 1
    assert [(type(error), error.value) for error in errors] == 2 * [(kvorum.Conflict, 1)]
    assert "raise attempts" in str(errors[0])


def test_update_that_always_conflicts_ends_at_the_timeout():
    with Cluster() as cluster, kvorum.connect(timeout_seconds=2) as client:
        client.create_table("sums", resolution="atomic")
        sums = client.table("sums")
        began = cluster.now
        with pytest.raises(kvorum.Conflict, match="timeout_seconds"):
            sums.update("sum", lambda old: sums.set("sum", b"rival").value)
        assert 2 <= (cluster.now - began) / 1e6 < 2.01
