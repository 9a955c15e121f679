"""Values with a time to live, compared with the same in Redis."""

import time
from collections.abc import Iterator
from functools import cache, partial
from typing import Final

from benchmarks.sweep.lab import Lab, on_redis
from benchmarks.sweep.meter import Job, Pair
from benchmarks.sweep.sample_data import drain, keys_of, text_of

HOUR_SECONDS: Final = 3600
SHORT_SECONDS: Final = 1
TABLES: Final = ("lww", "atomic")
VALUE: Final = text_of(100)


def live_pairs(lab: Lab) -> Iterator[Pair]:
    """The values have not expired yet."""
    keys = keys_of(1000)
    write = partial(lab.redis_write, ("SET", "key", VALUE, "EX", HOUR_SECONDS))
    write_all = partial(lab.redis_write, *(("SET", key, VALUE, "EX", HOUR_SECONDS) for key in keys))
    redis_set = on_redis("SET EX", lambda _: write())
    redis_get = on_redis("GET", lambda _: lab.redis.get("key"), setup=write)
    pipeline = on_redis("pipeline of SET EX", lambda _: write_all(), 1000)
    mget = on_redis("MGET", lambda _: lab.redis.mget(keys), 1000, setup=write_all)
    for name in TABLES:
        table = lab.client.table(name)
        store = partial(table.set, "key", VALUE, ttl_seconds=HOUR_SECONDS)
        store_all = partial(table.set_many, dict.fromkeys(keys, VALUE), ttl_seconds=HOUR_SECONDS)
        yield Pair(Job(f"set, {name}", lambda _: store()), redis_set)
        yield Pair(Job(f"get, {name}", lambda _: table.get("key"), setup=store), redis_get)
        yield Pair(Job(f"set_many 1000, {name}", lambda _: store_all(), 1000, "record"), pipeline)
        yield Pair(
            Job(
                f"get_many 1000, {name}", lambda _: table.get_many(keys), 1000, "record", store_all
            ),
            mget,
        )
    lab.client.create_table("tags", resolution="set", max_siblings=10_000, ttl_seconds=HOUR_SECONDS)
    tags, renew = lab.client.sets("tags")["key"], ("EXPIRE", "tags", HOUR_SECONDS)
    fill, sadd = partial(tags.add, *keys), partial(lab.redis_write, ("SADD", "tags", *keys), renew)
    yield Pair(
        Job("set of 1000: read", lambda _: tags.read(), setup=fill),
        on_redis("SMEMBERS", lambda _: lab.redis.smembers("tags"), setup=sadd),
    )
    yield Pair(
        Job("set of 1000: add one", lambda n: tags.add(keys[n % 1000]), setup=fill),
        on_redis("SADD, EXPIRE", lambda n: lab.redis_write(("SADD", "tags", n), renew), setup=sadd),
    )


def expired_pairs(lab: Lab) -> Iterator[Pair]:
    """Nodes keep expired values for an hour, so their later removal is not measured."""
    count = lab.records // 4
    keys = keys_of(count, "short")

    @cache
    def expire_in_redis() -> None:
        lab.redis_write(*(("SET", key, VALUE, "EX", SHORT_SECONDS) for key in keys))
        time.sleep(2 * SHORT_SECONDS)

    @cache
    def expire(name: str) -> None:
        lab.client.table(name).set_many(dict.fromkeys(keys, VALUE), ttl_seconds=SHORT_SECONDS)
        time.sleep(2 * SHORT_SECONDS)

    redis_expiry = on_redis("the same", lambda _: expire_in_redis(), count, once=True)
    redis_get = on_redis("GET", lambda _: lab.redis.get(keys[0]), setup=expire_in_redis)
    for resolution in TABLES:
        name = f"expired-{resolution}"
        lab.client.create_table(name, resolution=resolution)
        table, fill = lab.client.table(name), partial(expire, name)
        title = f"set_many {count} and their expiry, {resolution}"
        yield Pair(Job(title, lambda _: fill(), count, "record", once=True), redis_expiry)
        title = f"get of an expired key, {resolution}"
        yield Pair(Job(title, lambda _: table.get(keys[0]), setup=fill), redis_get)
        title = f"keys of {count} expired values, {resolution}"
        fill_live = partial(lab.fill, "live", "lww", count)
        yield Pair(
            Job(title, lambda _: drain(table.keys()), count, "record", fill),
            Job(
                "keys of live values",
                lambda _: drain(lab.client.table("live").keys()),
                count,
                setup=fill_live,
            ),
        )


def pairs(lab: Lab) -> Iterator[Pair]:
    lab.start_cluster()
    yield from live_pairs(lab)
    yield from expired_pairs(lab)
