"""Requests of the native client, changes of tables, and triggers."""

from threading import Event
from typing import Final
from unittest import mock

from kvorum.client.arguments import CURRENT_VALUES
from kvorum.client.locks.renewal import Renewal
from kvorum.client.ops.requests import make_put
from kvorum.simulator.plans.plan import SECOND
from kvorum.triggers import run_trigger
from tests.costs.cluster import MeteredCluster
from tests.costs.data import COLLECTIONS, KEYS, LARGE_KEY, LARGE_KEY_RECORDS, VALUE, key
from tests.costs.minimums import ask_all_nodes, in_background, in_turn, read, write
from tests.costs.operations import Section

REQUESTS: Final = 50
BATCH: Final = 100
BATCHES: Final = 5
EVENTS: Final = 10
ATOMIC_WRITE: Final = write(is_atomic=True)
SMALL_WRITE: Final = write(size=8)
REMOVAL: Final = in_background(write(size=0))
single = Section("Single requests")
bulk = Section("Bulk requests")
tables = Section("Tables and triggers")


@single.add("get, siblings", read(), table="siblings")
@single.add("get, lww", read(), table="lww")
@single.add("get, atomic", read(), table="atomic")
def get(cluster: MeteredCluster, table: str) -> None:
    for number in cluster.repeat(REQUESTS):
        assert cluster.client.table(table).get(key(number)).value == VALUE


@single.add("get under a large key, lww", read(), table="lww")
@single.add("get under a large key, atomic", read(), table="atomic")
def get_under_large_key(cluster: MeteredCluster, table: str) -> None:
    for number in cluster.repeat(REQUESTS):
        assert cluster.client.table(table).get(LARGE_KEY, sort_key=key(number)).value == VALUE


@single.add("put, siblings", write(), table="siblings")
@single.add("put, lww", write(), table="lww")
@single.add("put, atomic", ATOMIC_WRITE, table="atomic")
def put(cluster: MeteredCluster, table: str) -> None:
    for number in cluster.repeat(REQUESTS):
        cluster.client.table(table).put(key(number), VALUE)


@single.add("put under a large key, lww", write(), table="lww")
@single.add("put under a large key, atomic", ATOMIC_WRITE, table="atomic")
def put_under_large_key(cluster: MeteredCluster, table: str) -> None:
    for number in cluster.repeat(REQUESTS):
        cluster.client.table(table).put(LARGE_KEY, VALUE, sort_key=key(number))


@single.add("delete, lww", in_turn("a tombstone, and its removal", SMALL_WRITE, REMOVAL))
def delete(cluster: MeteredCluster) -> None:
    for number in cluster.repeat(REQUESTS):
        cluster.client.table("lww").delete(key(number))


@single.add("put that expires, lww", in_turn("a write, and its removal", write(), REMOVAL))
def put_with_time_to_live(cluster: MeteredCluster) -> None:
    for number in cluster.repeat(REQUESTS):
        cluster.client.table("lww").put(key(number), VALUE, ttl_seconds=30)


@single.add("add to a set", SMALL_WRITE)
def add_to_set(cluster: MeteredCluster) -> None:
    for number in cluster.repeat(COLLECTIONS):
        cluster.client.sets("set")[key(number)].add("second")


@single.add("set a field of a map", SMALL_WRITE)
def set_field(cluster: MeteredCluster) -> None:
    for number in cluster.repeat(COLLECTIONS):
        cluster.client.maps("map")[key(number)]["second"] = 2


@single.add("add to a counter", SMALL_WRITE)
def add_to_counter(cluster: MeteredCluster) -> None:
    for number in cluster.repeat(COLLECTIONS):
        cluster.client.counters("counter")[key(number)].add(1)


@single.add("take and release a lock", in_turn("two atomic writes", *2 * [write(1, True, 8)]))
def lock(cluster: MeteredCluster) -> None:
    for _ in cluster.repeat(REQUESTS):
        with cluster.client.lock("job", table="atomic"):
            pass


def _batch(number: int) -> list[str]:
    return [key(number * BATCH + offset) for offset in range(BATCH)]


@bulk.add(f"get_many of {BATCH}, lww", read(BATCH), table="lww")
@bulk.add(f"get_many of {BATCH}, atomic", read(BATCH), table="atomic")
def get_many(cluster: MeteredCluster, table: str) -> None:
    for number in cluster.repeat(BATCHES):
        assert all(cluster.client.table(table).get_many(_batch(number)))


@bulk.add(f"put_many of {BATCH}, lww", write(BATCH), table="lww")
@bulk.add(f"put_many of {BATCH}, atomic", write(BATCH, is_atomic=True), table="atomic")
def put_many(cluster: MeteredCluster, table: str) -> None:
    for number in cluster.repeat(BATCHES):
        cluster.client.table(table).put_many(dict.fromkeys(_batch(number), VALUE))


@bulk.add(f"range of {BATCH}, lww", read(BATCH), table="lww")
@bulk.add(f"range of {BATCH}, atomic", read(BATCH), table="atomic")
def read_range(cluster: MeteredCluster, table: str) -> None:
    for number in cluster.repeat(BATCHES):
        found = cluster.client.table(table).range(LARGE_KEY, start=key(number * BATCH), limit=BATCH)
        assert len(list(found)) == BATCH


@bulk.add("all 1,000 records, siblings", read(KEYS["siblings"]), table="siblings", more=0)
@bulk.add(
    "all 2,000 records, atomic",
    read(KEYS["atomic"] + LARGE_KEY_RECORDS),
    table="atomic",
    more=LARGE_KEY_RECORDS,
)
def list_records(cluster: MeteredCluster, table: str, more: int) -> None:
    with cluster.timed():
        assert len(list(cluster.client.table(table).records())) == KEYS[table] + more


@tables.add("create a table", SMALL_WRITE)
def create_table(cluster: MeteredCluster) -> None:
    for number in cluster.repeat(BATCHES):
        cluster.client.create_table(f"new-{number}")


@tables.add("change a table", SMALL_WRITE)
def change_table(cluster: MeteredCluster) -> None:
    for number in cluster.repeat(BATCHES):
        cluster.client.set_table("lww", r=1 + number % 2)


@tables.add("drop a table of 1,000", write(KEYS["siblings"], size=0))
def drop_table(cluster: MeteredCluster) -> None:
    with cluster.timed():
        cluster.client.drop_table("siblings")


EVENT: Final = in_turn(
    "a write, a read and a position", write(), read(), in_background(SMALL_WRITE)
)


@tables.add("trigger's event, lww", EVENT, resolution="lww")
@tables.add("trigger's event, atomic", EVENT, resolution="atomic")
def deliver_events(cluster: MeteredCluster, resolution: str) -> None:
    """Measure the time from a put to the call of a trigger that is running already."""
    cluster.client.create_table("jobs", resolution=resolution)
    schedule, writer, stop = cluster.schedule, cluster.add_host(), Event()
    sent_at: list[int] = []

    def send() -> None:
        cluster.begin()
        sent_at.append(schedule.now)
        writer.ask(make_put("jobs", key(len(sent_at)), VALUE, CURRENT_VALUES), lambda: None)

    def on_change(change: object) -> None:
        cluster.record_wait(sent_at[-1])
        if len(sent_at) < EVENTS:
            schedule.after(SECOND, send)
        else:
            stop.set()

    schedule.after(5 * SECOND, send)
    # The renewal thread wakes by the real clock, so it would run the simulation at random moments.
    # Only a slow handler needs that thread. Here the trigger renews its lease between the events.
    with mock.patch.object(Renewal, "start"):
        run_trigger(cluster.client.table("jobs"), "worker", on_change, stop=stop)
    assert cluster.repetitions == EVENTS


@tables.add("kvorum status", ask_all_nodes())
def show_status(cluster: MeteredCluster) -> None:
    for _ in cluster.repeat(BATCHES):
        cluster.command("status")
