"""The jobs that the blocking client and the asyncio client have in common."""

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

import redis

from benchmarks.sweep.lab import Lab, on_redis
from benchmarks.sweep.meter import Job, Pair
from benchmarks.sweep.processes import HOST
from benchmarks.sweep.sample_data import COUNTS, SIZES, drain, keys_of, text_of


def value_pairs(lab: Lab, client: Any, tables: Sequence[str]) -> Iterator[Pair]:
    for label, size in SIZES.items():
        value = text_of(size)
        write = partial(lab.redis_write, ("SET", label, value))
        redis_set = on_redis("SET", lambda _: write())
        redis_get = on_redis("GET", lambda _: lab.redis.get(label), setup=write)
        for name in ("siblings", *tables) if size == SIZES["100 B"] else tables:
            table = client.table(name)
            store = partial(table.set, label, value)
            yield Pair(Job(f"set {label}, {name}", lambda _: store()), redis_set)
            yield Pair(
                Job(f"get {label}, {name}", lambda _: table.get(label), setup=store), redis_get
            )
            if name != "siblings" and size != SIZES["100 kB"]:
                yield Pair(
                    Job(f"touch {label}, {name}", lambda _: table.touch(label, 3600), setup=store),
                    on_redis(
                        "EXPIRE", lambda _: lab.redis_write(("EXPIRE", label, 3600)), setup=write
                    ),
                )
                yield Pair(
                    Job(f"delete {label}, {name}", lambda _: table.delete(label), before=store),
                    on_redis("DEL", lambda _: lab.redis_write(("DEL", label)), before=write),
                )
    small = text_of(100)
    for name in ("siblings", "atomic"):
        table = client.table(name)
        yield Pair(
            Job(f"update, {name}", lambda _: table.update("update", lambda values: small)),
            on_redis(
                "GET, SET", lambda _: (lab.redis.get("u"), lab.redis_write(("SET", "u", small)))
            ),
        )
    increment = on_redis("INCR", lambda _: lab.redis_write(("INCR", "number")))
    yield Pair(Job("add, atomic", lambda _: client.table("atomic").add("number")), increment)
    counter = client.counters("counter")["number"]
    yield Pair(Job("add, counter", lambda _: counter.add(1)), increment)
    yield Pair(
        Job("read, counter", lambda _: counter.read(), setup=partial(counter.add, 1)),
        on_redis("GET", lambda _: lab.redis.get("number"), setup=partial(increment.work, 0)),
    )


def batch_pairs(lab: Lab, client: Any, tables: Sequence[str]) -> Iterator[Pair]:
    for count, label in ((10, "100 B"), (1000, "100 B"), (100, "100 kB")):
        keys = keys_of(count, f"batch{count}")
        items = dict.fromkeys(keys, text_of(SIZES[label]))
        write = partial(lab.redis_write, *(("SET", *item) for item in items.items()))
        mset = on_redis("pipeline of SET", lambda _: write(), count)
        mget = on_redis("MGET", lambda _: lab.redis.mget(keys), count, setup=write)
        delete = on_redis("DEL", lambda _: lab.redis_write(("DEL", *keys)), count, before=write)
        for name in tables:
            table, what = client.table(name), f"{count} x {label}, {name}"
            store = partial(table.set_many, items)
            yield Pair(Job(f"set_many {what}", lambda _: store(), count, "record"), mset)
            yield Pair(
                Job(f"get_many {what}", lambda _: table.get_many(keys), count, "record", store),
                mget,
            )
            if count == 1000:
                remove = partial(table.delete_many, keys)
                job = Job(f"delete_many {what}", lambda _: remove(), count, "record", before=store)
                yield Pair(job, delete)


def collection_pairs(lab: Lab, client: Any) -> Iterator[Pair]:
    for count in COUNTS:
        key, elements = f"c{count}", keys_of(count)
        fields = dict.fromkeys(elements, 1)
        flat = [part for item in fields.items() for part in item]
        sets, maps = client.sets("set"), client.maps("map")
        fill_set, fill_map = partial(sets[key].add, *elements), partial(maps[key].update, fields)
        sadd = partial(lab.redis_write, ("SADD", f"s{key}", *elements))
        hset = partial(lab.redis_write, ("HSET", f"h{key}", *flat))
        yield Pair(
            Job(f"set of {count}: create", lambda n: sets[f"{key}-{n}"].add(*elements)),
            on_redis("SADD", lambda n: lab.redis_write(("SADD", f"s{key}-{n}", *elements))),
        )
        yield Pair(
            Job(
                f"set of {count}: add one",
                lambda n: sets[key].add(elements[n % count]),
                setup=fill_set,
            ),
            on_redis("SADD", lambda n: lab.redis_write(("SADD", f"s{key}", f"new{n}")), setup=sadd),
        )
        yield Pair(
            Job(f"set of {count}: read", lambda _: sets[key].read(), setup=fill_set),
            on_redis(
                "SMEMBERS",
                lambda _: lab.redis.smembers(f"r{key}"),
                setup=partial(lab.redis_write, ("SADD", f"r{key}", *elements)),
            ),
        )
        yield Pair(
            Job(
                f"set of {count}: discard one",
                lambda _: sets[key].discard(elements[0]),
                before=fill_set,
            ),
            on_redis(
                "SREM", lambda _: lab.redis_write(("SREM", f"s{key}", elements[0])), before=sadd
            ),
        )
        yield Pair(
            Job(
                f"map of {count}: change one",
                lambda n: maps[key].update({elements[0]: n}),
                setup=fill_map,
            ),
            on_redis(
                "HSET", lambda n: lab.redis_write(("HSET", f"h{key}", elements[0], n)), setup=hset
            ),
        )
        yield Pair(
            Job(f"map of {count}: change all", lambda _: fill_map()),
            on_redis("HSET", lambda _: hset()),
        )
        yield Pair(
            Job(f"map of {count}: read", lambda _: maps[key].read(), setup=fill_map),
            on_redis("HGETALL", lambda _: lab.redis.hgetall(f"h{key}"), setup=hset),
        )


def listing_pairs(lab: Lab, client: Any, tables: Sequence[str]) -> Iterator[Pair]:
    for count in COUNTS:
        members = [part for key in keys_of(count) for part in (0, key.encode() + text_of(100))]
        zrange = on_redis(
            "ZRANGE",
            lambda _: lab.redis.zrange(f"z{count}", 0, -1),
            count,
            setup=partial(lab.redis_write, ("ZADD", f"z{count}", *members)),
        )
        for name in tables:
            table, fill = client.table(name), partial(lab.fill_range, name, count)
            work = partial(table.range, f"range{count}")
            yield Pair(
                Job(f"range of {count}, {name}", lambda _: drain(work()), count, "record", fill),
                zrange,
            )
    for database, count in enumerate((10, lab.records), 1):
        other = lab.stack.enter_context(redis.Redis(HOST, lab.redis_port, database))
        fill = partial(other.mset, dict.fromkeys(keys_of(count), text_of(100)))
        scan = on_redis("SCAN", lambda _: list(other.scan_iter(count=1000)), count, setup=fill)
        mget = on_redis(
            "SCAN, MGET", lambda _: other.mget(other.scan_iter(count=1000)), count, setup=fill
        )
        for resolution in tables:
            name, what = f"list-{resolution}-{count}", f"of {count}, {resolution}"
            table, fill = client.table(name), partial(lab.fill, name, resolution, count)
            yield Pair(
                Job(f"keys {what}", lambda _: drain(table.keys()), count, "record", fill), scan
            )
            yield Pair(
                Job(f"items {what}", lambda _: drain(table.items()), count, "record", fill), mget
            )
    yield Pair(
        Job(
            f"keys with a prefix, 10 of {count}",
            lambda _: drain(table.keys(prefix="key-00000")),
            setup=fill,
        ),
        on_redis(
            "SCAN MATCH", lambda _: list(other.scan_iter("key-00000*", 1000)), setup=scan.setup
        ),
    )
    info = on_redis("INFO keyspace", lambda _: lab.redis.info("keyspace"))
    yield Pair(Job("tables(), with counts", lambda _: client.tables()), info)


def client_pairs(lab: Lab, client: Any, tables: Sequence[str]) -> Iterator[Pair]:
    """Yield the jobs for one client. ``tables`` are the resolutions to measure."""
    yield from value_pairs(lab, client, tables)
    yield from batch_pairs(lab, client, tables)
    yield from collection_pairs(lab, client)
    yield from listing_pairs(lab, client, tables)
