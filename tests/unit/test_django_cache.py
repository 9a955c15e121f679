"""The kvorum cache backend follows Django's documented cache API.

Each test that uses ``cache`` runs with the sync and the async methods. It also runs against
Django's own in-memory backend, which shows that the test expects what Django does.
"""

import asyncio
import pickle
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from http import HTTPStatus
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django.core.cache import CacheHandler, CacheKeyWarning
from django.core.exceptions import ImproperlyConfigured

import kvorum
from kvorum.testing import Cluster

KVORUM = "kvorum.django_cache.KvorumCache"
IN_MEMORY = "django.core.cache.backends.locmem.LocMemCache"


def open_cache(backend: str = KVORUM, **settings: Any) -> Any:
    return CacheHandler({"default": {"BACKEND": backend, **settings}})["default"]


class AsyncMethods:
    """Calls ``aget`` for ``get``, and so on."""

    def __init__(self, cache: Any) -> None:
        self._cache = cache

    def __getattr__(self, name: str) -> Any:
        return async_to_sync(getattr(self._cache, f"a{name}"))


@pytest.mark.long
class TestContract:
    @pytest.fixture(scope="class")
    @staticmethod
    def cluster() -> Iterator[Cluster]:
        with Cluster() as cluster:
            yield cluster

    @pytest.fixture(params=["kvorum", "kvorum-async", "memory"])
    def configure(self, request, cluster):
        backend = IN_MEMORY if request.param == "memory" else KVORUM
        open_cache(backend).clear()
        wrap = AsyncMethods if request.param == "kvorum-async" else lambda cache: cache
        return lambda **settings: wrap(open_cache(backend, **settings))

    @pytest.fixture
    def cache(self, configure):
        return configure()

    @pytest.fixture
    def later(self, cluster, monkeypatch):
        """Return a function that advances ``time.time()`` and the clocks of the nodes."""
        now = [time.time()]
        monkeypatch.setattr("time.time", lambda: now[0])

        def later(seconds: float) -> None:
            now[0] += seconds
            cluster.later(seconds)

        return later

    def test_values_keep_their_types(self, cache):
        for value in (None, "", b"12", "12", 0, -7, 10**70, True, 1.5, HTTPStatus.OK, {"a": [1]}):
            cache.set("grün", value)
            read = cache.get("grün", "missing")
            assert (read, type(read)) == (value, type(value))
        assert (cache.get("other"), cache.get("other", 5)) == (None, 5)
        with pytest.raises((pickle.PickleError, AttributeError)):
            cache.set("key", lambda: None)

    def test_add_stores_only_a_missing_key(self, cache, later):
        assert cache.add("key", None, 10) is True
        assert cache.add("key", "second") is False
        assert cache.get("key", "missing") is None
        later(11)
        assert cache.add("key", "third") is True
        assert cache.get("key") == "third"

    def test_delete_reports_whether_the_key_existed(self, cache):
        cache.set("key", None)
        assert cache.has_key("key") is True
        assert [cache.delete("key"), cache.delete("key"), cache.has_key("key")] == [
            True,
            False,
            False,
        ]

    def test_get_or_set_calls_its_default_only_for_a_missing_key(self, cache):
        assert cache.get_or_set("key", lambda: 1) == 1
        assert cache.get_or_set("key", pytest.fail) == 1
        assert cache.get_or_set("none", None) is None
        assert cache.get_or_set("none", 2) is None

    def test_bulk_methods(self, cache):
        assert cache.set_many({"a": 1, "b": None, 3: "c"}) == []
        assert cache.get_many(iter(["a", "b", 3, "d"])) == {"a": 1, "b": None, 3: "c"}
        cache.delete_many(["a", 3, "d"])
        assert cache.get_many(["a", "b", 3]) == {"b": None}
        assert (cache.set_many({}), cache.get_many([]), cache.delete_many([])) == ([], {}, None)

    def test_timeouts(self, configure, later):
        cache = configure(TIMEOUT=20)
        cache.set("default", 1)
        cache.set("short", 1, 2.5)
        cache.set("long", 1, 10**12)
        cache.set("never", 1, 1)
        cache.set_many({"never": 1}, None)
        configure(TIMEOUT=None).add("never-by-default", 1)
        keys = ["short", "default", "long", "never", "never-by-default"]
        for seconds, expired in ((0, 0), (3, 1), (18, 2), (400, 2)):
            later(seconds)
            assert list(cache.get_many(keys)) == keys[expired:]

    @pytest.mark.parametrize("timeout", [0, -1])
    def test_timeout_of_zero_expires_the_key_at_once(self, cache, timeout):
        cache.set_many({"a": 1, "b": 1, "c": 1, "kept": 1})
        cache.set("a", 2, timeout)
        cache.set_many({"b": 2}, timeout)
        assert cache.touch("c", timeout) is True
        assert cache.add("d", 2, timeout) is True
        assert cache.add("kept", 2, timeout) is False
        assert cache.get_or_set("e", 2, timeout) == 2
        assert cache.get_many([*"abcde", "kept"]) == {"kept": 1}

    def test_touch_replaces_the_expiry(self, configure, later):
        cache = configure(TIMEOUT=20)
        keys = ["shorter", "default", "never"]
        cache.set_many(dict.fromkeys(keys, 1), 10)
        assert cache.touch("shorter", 2) is True
        assert cache.touch("default") is True
        assert cache.touch("never", None) is True
        assert cache.touch("missing") is False
        for seconds, expired in ((3, 1), (10, 1), (10, 2)):
            later(seconds)
            assert list(cache.get_many(keys)) == keys[expired:]
        assert cache.touch("shorter") is False

    def test_incr_and_decr(self, cache):
        cache.set_many({"n": 1, "price": Decimal("1.5"), "text": "a", "big": 10**70})
        assert [cache.incr("n"), cache.incr("n", 10), cache.decr("n", 20)] == [2, 12, -8]
        assert (cache.incr("n", 0.5), cache.get("n")) == (-7.5, -7.5)
        assert (cache.incr("price"), cache.decr("big")) == (Decimal("2.5"), 10**70 - 1)
        with pytest.raises(TypeError):
            cache.incr("text")
        for delta in (1, 0, -1, 10**30, 10**50):
            with pytest.raises(ValueError, match="not found"):
                cache.incr("missing", delta)
        assert not cache.has_key("missing")

    @pytest.mark.parametrize("number", [1, Decimal(1)])
    def test_incr_keeps_the_expiry(self, cache, later, number):
        cache.set("n", number, 10)
        later(4)
        assert cache.incr("n") == 2
        later(2)
        assert cache.get("n") == 2
        later(6)
        with pytest.raises(ValueError, match="not found"):
            cache.incr("n")

    def test_versions_are_separate(self, configure):
        cache, second = configure(), configure(VERSION=2)
        cache.set("key", 1)
        assert second.add("key", 20) is True
        assert cache.incr("key", version=2) == 21
        assert (cache.get("key"), cache.get_many(["key"], version=2)) == (1, {"key": 21})
        assert second.incr_version("key") == 3
        assert (second.get("key"), cache.get("key", version=3)) == (None, 21)
        assert cache.decr_version("key", version=3) == 2
        assert cache.touch("key", version=3) is False
        assert cache.delete("key", version=2) is True
        assert cache.get("key") == 1
        with pytest.raises(ValueError, match="not found"):
            second.incr_version("key")

    def test_prefixes_are_separate_but_clear_removes_everything(self, configure):
        caches = [
            configure(KEY_PREFIX="shop"),
            configure(KEY_PREFIX="blog"),
            configure(KEY_FUNCTION=lambda key, prefix, version: key),
        ]
        for number, cache in enumerate(caches):
            cache.set("key", number)
        assert [cache.get("key") for cache in caches] == [0, 1, 2]
        assert caches[2].get("blog:1:key") == 1
        caches[0].clear()
        assert [cache.get("key") for cache in caches] == [None] * 3

    def test_unportable_keys_work_with_a_warning(self, cache):
        keys = ["with space", "x" * 70_000 + "a", "x" * 70_000 + "b"]
        with pytest.warns(CacheKeyWarning):
            cache.set_many({key: number for number, key in enumerate(keys)})
        with pytest.warns(CacheKeyWarning):
            assert [cache.get(key) for key in keys] == [0, 1, 2]


def test_concurrent_calls_are_atomic(kvorum_cluster):
    open_cache().set_many({"n": 0, "price": Decimal(0), "once": 1})

    def work(number: int) -> tuple[Any, ...]:
        cache = open_cache()
        cache.incr("price")
        return cache.incr("n"), cache.add("winner", number), cache.delete("once")

    with ThreadPoolExecutor(4) as threads:
        sums, added, deleted = zip(*threads.map(work, range(8)), strict=True)
    assert (sorted(sums), sum(added), sum(deleted)) == (list(range(1, 9)), 1, 1)

    async def increment() -> list[int]:
        return await asyncio.gather(*(open_cache().aincr("price") for _ in range(4)))

    assert sorted(async_to_sync(increment)()) == [9, 10, 11, 12]


@pytest.mark.parametrize("dead", ["", "b"])
def test_clear_removes_the_latest_writes(kvorum_cluster, dead):
    cache = open_cache()
    if dead:
        kvorum_cluster.kill(dead)
    for number in range(10):
        cache.set(number, "value")
        cache.clear()
        assert number not in cache


def test_clear_fails_without_a_majority(kvorum_cluster):
    cache = open_cache()
    cache.set("key", 1)
    kvorum_cluster.sleep(1)
    kvorum_cluster.kill("bc")
    with pytest.raises(kvorum.KvorumError):
        cache.clear()


def test_value_that_is_too_large_is_not_cached(kvorum_cluster, caplog):
    kvorum.connect().create_table("small", resolution="atomic", max_record_bytes=2000)
    cache = open_cache(OPTIONS={"table": "small"})
    cache.set("page", "stale")
    assert cache.set_many({"page": "x" * 3000, "fits": 1}) == ["page"]
    assert cache.add("page", "x" * 3000) is False
    assert cache.get_many(["page", "fits"]) == {"fits": 1}
    assert "a value was not cached" in caplog.text


def test_set_many_that_has_stored_some_entries_is_not_refused():
    with Cluster(5) as cluster:
        cache, entries = open_cache(OPTIONS={"timeout_seconds": 1}), dict.fromkeys(range(20), 1)
        cache.set_many(entries)
        cluster.kill("de")
        cluster.sleep(5)
        with pytest.raises(kvorum.BatchFailed) as raised:
            cache.set_many(entries)
        stored = [isinstance(result, kvorum.Stored) for result in raised.value.results]
        assert len(stored) == len(entries)
        assert any(stored)


def test_delete_many_continues_if_the_table_is_dropped_during_the_call(kvorum_cluster, monkeypatch):
    cache, delete_many = open_cache(), kvorum.Table.delete_many
    cache.set_many({"a": 1, "b": 2})

    def drop_after_first_key(table, keys):
        monkeypatch.undo()

        def paced_keys():
            yield from keys[:1] * 20
            kvorum.connect().drop_table("django_cache")
            yield from keys[1:]

        return delete_many(table, paced_keys())

    monkeypatch.setattr(kvorum.Table, "delete_many", drop_after_first_key)
    cache.delete_many(["a", "b"])
    assert cache.get_many(["a", "b"]) == {}


def test_wrong_settings_are_reported(kvorum_cluster):
    with pytest.raises(ImproperlyConfigured, match="no option 'MAX_ENTRIES'"):
        open_cache(OPTIONS={"MAX_ENTRIES": 5})
    with pytest.raises(ImproperlyConfigured, match="needs its own atomic table"):
        open_cache(OPTIONS={"table": "default"}).get("key")


def test_cache_continues_empty_after_its_table_is_dropped():
    with Cluster(), kvorum.connect() as operator:
        cache = open_cache()
        for method, arguments, expected in [
            (cache.get, ["a"], None),
            (cache.get_many, [iter("a")], {}),
            (cache.has_key, ["a"], False),
            (cache.set_many, [{"a": 2}], []),
            (cache.add, ["a", 2], True),
            (cache.touch, ["a"], False),
            (cache.delete, ["a"], False),
            (cache.delete_many, [iter("a")], None),
            (cache.clear, [], None),
        ]:
            cache.set("a", 1)
            operator.drop_table("django_cache")
            assert method(*arguments) == expected
        operator.drop_table("django_cache")
        with pytest.raises(ValueError, match="'a'"):
            cache.incr("a")
