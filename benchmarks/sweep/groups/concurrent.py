"""Many clients at once, each in a thread, compared with as many clients of Redis."""

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final

from benchmarks.sweep.dynamodb_client import DynamoDb, item, item_key
from benchmarks.sweep.http_client import Http
from benchmarks.sweep.lab import Lab
from benchmarks.sweep.meter import Job, Pair
from benchmarks.sweep.sample_data import keys_of, text_of

CLIENTS: Final = 16
CALLS: Final = 5  # Each client makes this many calls in a row.
KEYS: Final = keys_of(CLIENTS)
VALUE: Final = text_of(100)
LOCK_POLL_SECONDS: Final = 0.01  # Redis has no queue for a lock, so its clients poll.

# A function that gets a client, and a key that no other client uses.
Call = Callable[[Any, str], object]


class Crowd:
    """Makes jobs in which all clients call at the same time."""

    def __init__(self, lab: Lab, clients: Sequence[Any]) -> None:
        self._threads = lab.stack.enter_context(ThreadPoolExecutor(CLIENTS))
        self._clients = clients

    def job(self, name: str, call: Call, after: Job | None = None) -> Job:
        """``after`` is a job that writes the data which this job reads."""

        def repeat(client: Any, key: str) -> None:
            for _ in range(CALLS):
                call(client, key)

        def work(_: int) -> None:
            list(self._threads.map(repeat, self._clients, KEYS))

        return Job(name, work, CLIENTS * CALLS, setup=after and partial(after.work, 0))


def own_key_jobs(crowd: Crowd, table: str, label: str) -> tuple[Job, Job]:
    write = crowd.job(f"set, {label}", lambda client, key: client.table(table).set(key, VALUE))
    read = crowd.job(f"get, {label}", lambda client, key: client.table(table).get(key), write)
    return write, read


def own_key_pairs(lab: Lab, crowd: Crowd, on_redis: Crowd) -> Iterator[Pair]:
    write = on_redis.job("Redis SET", lambda _, key: lab.redis_write(("SET", key, VALUE)))
    read = on_redis.job("Redis GET", lambda client, key: client.get(key), write)
    sharing = Crowd(lab, [lab.client] * CLIENTS)
    for jobs in (
        own_key_jobs(crowd, "lww", "lww"),
        own_key_jobs(crowd, "atomic", "atomic"),
        own_key_jobs(sharing, "lww", "threads that share a client"),
    ):
        yield from map(Pair, jobs, (write, read))


def one_key_pairs(lab: Lab, crowd: Crowd, on_redis: Crowd) -> Iterator[Pair]:
    write = on_redis.job("Redis SET", lambda *_: lab.redis_write(("SET", "hot", VALUE)))
    for name in ("lww", "atomic"):
        job = crowd.job(f"set of one key, {name}", lambda one, _: one.table(name).set("hot", VALUE))
        yield Pair(job, write)
    increment = on_redis.job("Redis INCR", lambda *_: lab.redis_write(("INCR", "sum")))
    calls: dict[str, Call] = {
        "add to one key, atomic": lambda client, _: client.table("atomic").add("sum"),
        "add to one key, counter": lambda client, _: client.counters("counter")["sum"].add(1),
    }
    for name, call in calls.items():
        yield Pair(crowd.job(name, call), increment)

    def update(client: Any, key: str) -> None:
        client.table("atomic").update("updated", lambda _: key.encode())

    def update_in_redis(client: Any, key: str) -> None:
        def change(pipeline: Any) -> None:
            pipeline.get("updated")
            pipeline.multi()
            pipeline.set("updated", key)

        client.transaction(change, "updated")
        lab.redis_write()

    yield Pair(
        crowd.job("update of one key, atomic", update),
        on_redis.job("Redis WATCH, GET, SET", update_in_redis),
    )

    def lock(client: Any, _: str) -> None:
        with client.lock("job"):
            pass

    def lock_in_redis(client: Any, _: str) -> None:
        with client.lock("job", timeout=30, sleep=LOCK_POLL_SECONDS):
            lab.redis_write()
        lab.redis_write()

    yield Pair(crowd.job("one lock", lock), on_redis.job("redis-py's lock", lock_in_redis))


def http_pairs(lab: Lab, crowd: Crowd) -> Iterator[Pair]:
    """The references are the same calls from as many Python clients."""
    browsers = Crowd(lab, [Http(lab, lab.http_port) for _ in KEYS])
    path = "/tables/lww/keys/"
    put = browsers.job(
        "HTTP PUT", lambda call, key: call("PUT", f"{path}{key}?replace=true", VALUE)
    )
    get = browsers.job("HTTP GET", lambda call, key: call("GET", path + key), put)
    pair = partial(Pair, servers_only=True)
    yield from map(pair, (put, get), own_key_jobs(crowd, "lww", "lww"))
    DynamoDb(lab).create("items")
    programs = Crowd(lab, [DynamoDb(lab) for _ in KEYS])
    put = programs.job(
        "PutItem", lambda call, key: call("PutItem", TableName="items", Item=item(key))
    )
    get = programs.job(
        "GetItem", lambda call, key: call("GetItem", TableName="items", Key=item_key(key)), put
    )
    yield from map(pair, (put, get), own_key_jobs(crowd, "atomic", "atomic"))


def pairs(lab: Lab) -> Iterator[Pair]:
    lab.start_cluster("--dynamodb", f"--dynamodb-port={lab.dynamodb_port}")
    crowd, on_redis = Crowd(lab, [lab.connect() for _ in KEYS]), Crowd(lab, [lab.redis] * CLIENTS)
    yield from own_key_pairs(lab, crowd, on_redis)
    yield from one_key_pairs(lab, crowd, on_redis)
    yield from http_pairs(lab, crowd)
