"""Clients that wait for a key, compared with blocking reads of a Redis stream."""

import itertools
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final

from benchmarks.sweep.http_client import Http
from benchmarks.sweep.lab import TIMEOUT_SECONDS, Lab, on_redis
from benchmarks.sweep.meter import Job, Pair, Work
from benchmarks.sweep.sample_data import keys_of, text_of

WAITERS: Final = 50
# A writer gives each waiter this long to send its request. Otherwise the waiter would not wait.
HEAD_START_SECONDS: Final = 0.003
VALUE: Final = text_of(100)

OnKey = Callable[[str], Any]


def pairs(lab: Lab) -> Iterator[Pair]:
    lab.start_cluster()
    threads = lab.stack.enter_context(ThreadPoolExecutor(WAITERS))
    new_keys = map("key{}".format, itertools.count())

    def waking(count: int, wait: OnKey, write: OnKey) -> Work:
        """Return work in which ``count`` threads wait for a new key, which is then written."""

        def work(_: int) -> None:
            key = next(new_keys)
            waiters = [threads.submit(wait, key) for _ in range(count)]
            time.sleep(count * HEAD_START_SECONDS)
            write(key)
            assert all(waiter.result() for waiter in waiters), "a waiter has missed the write"

        return work

    def read_stream(key: str, timeout_seconds: int = 4) -> Any:
        return lab.redis.xread({key: 0}, block=1000 * timeout_seconds)

    def append(key: str) -> None:
        lab.redis_write(("XADD", key, "*", "value", VALUE))

    for count in (1, WAITERS):
        reference = on_redis("XADD, XREAD BLOCK", waking(count, read_stream, append), count)
        for name in ("lww", "atomic"):
            table = lab.client.table(name)
            work = waking(count, table.wait, partial(table.set, value=VALUE))
            yield Pair(Job(f"set wakes {count}, {name}", work, count, "waiter"), reference)

    table, call = lab.client.table("lww"), Http(lab, lab.http_port)
    store = partial(table.set, value=VALUE)
    over_http = waking(1, lambda key: call("GET", f"/tables/lww/keys/{key}?wait=30"), store)
    yield Pair(
        Job("set wakes 1 over HTTP", over_http),
        Job("Python wait", waking(1, table.wait, store)),
        servers_only=True,
    )

    keys = keys_of(WAITERS, "idle")

    def timing_out(wait: Callable[..., Any]) -> Work:
        return lambda _: list(threads.map(partial(wait, timeout_seconds=2), keys))

    yield Pair(
        Job("wait for 2 s without a change", timing_out(table.wait), WAITERS, "waiter", once=True),
        on_redis("XREAD BLOCK", timing_out(read_stream), WAITERS, once=True),
    )

    alone = Job("set without waiters", lambda _: store("other"))
    lab.meter.cost(alone)
    waiters = threads.map(partial(table.wait, timeout_seconds=TIMEOUT_SECONDS), keys)
    yield Pair(Job(f"set beside {WAITERS} waiters for other keys", alone.work), alone)
    table.set_many(dict.fromkeys(keys, VALUE))
    assert all(waiters), "a waiter has missed the write"
