"""The blocking client, with its codecs, locks and calls for administration."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial

import redis

import kvorum
from benchmarks.sweep.client_calls import client_pairs
from benchmarks.sweep.lab import Lab, on_redis
from benchmarks.sweep.meter import Job, Pair
from benchmarks.sweep.processes import HOST
from benchmarks.sweep.sample_data import COUNTS, SIZES, document, text_of


@dataclass
class Product:
    id: str
    name: str
    price: int
    note: str


@dataclass
class Catalog:
    products: list[Product]


def codec_pairs(lab: Lab) -> Iterator[Pair]:
    plain, as_json = lab.client.table("lww"), lab.client.table("lww", values=kvorum.JSON)
    as_model = lab.client.table("lww", values=Catalog)
    for count in COUNTS:
        value = {"products": [document(number) for number in range(count)]}
        model = Catalog([Product(**one) for one in value["products"]])
        store = partial(as_json.set, "catalog", value)
        dumps = Job("set of json.dumps", lambda _: plain.set("catalog", json.dumps(value).encode()))
        loads = Job("json.loads of get", lambda _: json.loads(plain["catalog"]), setup=store)
        yield Pair(Job(f"set JSON of {count}", lambda _: store()), dumps)
        yield Pair(Job(f"get JSON of {count}", lambda _: as_json["catalog"], setup=store), loads)
        yield Pair(
            Job(f"set dataclass of {count}", lambda _: as_model.set("catalog", model)), dumps
        )
        yield Pair(
            Job(f"get dataclass of {count}", lambda _: as_model["catalog"], setup=store), loads
        )


def pairs(lab: Lab) -> Iterator[Pair]:
    lab.start_cluster()
    client = lab.client
    yield from client_pairs(lab, client, ("lww", "atomic"))
    yield from codec_pairs(lab)

    def lock(_: int) -> None:
        with client.lock("job"):
            pass

    def connect(_: int) -> None:
        with kvorum.connect() as other:
            other.table("lww").get("missing")

    def connect_to_redis(_: int) -> None:
        with redis.Redis(HOST, lab.redis_port) as other:
            other.get("missing")

    def create_and_drop(number: int) -> None:
        client.create_table(f"short-{number}")
        client.drop_table(f"short-{number}")

    write = partial(lab.redis_write, ("SET", "lock", "me", "NX", "EX", 30))
    yield Pair(
        Job("lock and unlock", lock),
        on_redis("SET NX, DEL", lambda _: (write(), lab.redis_write(("DEL", "lock")))),
    )
    yield Pair(Job("connect, get, close", connect), on_redis("the same", connect_to_redis))
    table, large = client.table("lww"), text_of(SIZES["10 MB"])
    yield Pair(
        Job("key in table, 10 MB", lambda _: "in" in table, setup=partial(table.set, "in", large)),
        on_redis("EXISTS", lambda _: lab.redis.exists("in")),
    )
    small_set = Job("Python set", lambda _: table.set("small", b"1"))
    yield Pair(Job("create and drop a table", create_and_drop), small_set)
    yield Pair(
        Job("statuses()", lambda _: client.statuses()),
        on_redis("INFO", lambda _: lab.redis.info("all")),
    )
