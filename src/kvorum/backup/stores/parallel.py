"""Overlaps the requests to a store, so that a bucket's round trip is not paid for each file."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Final, TypeVar

from kvorum.backup.stores.store import Store

READ_AHEAD_BYTES: Final = 16 << 20

Item = TypeVar("Item")
Result = TypeVar("Result")


def run_ahead(
    store: Store,
    request: Callable[[Item], Result],
    items: Iterable[Item],
    size_of: Callable[[Item], int] = lambda item: 0,
) -> Iterator[tuple[Item, Callable[[], Result]]]:
    """Yield the items in order, each with a function that returns its result or raises its error.

    The results that wait in memory exceed ``READ_AHEAD_BYTES`` by at most one item's size.
    """
    if store.parallel_requests == 1:
        yield from ((item, partial(request, item)) for item in items)
        return
    pending: deque[tuple[Item, Future[Result]]] = deque()
    size = 0
    pool = ThreadPoolExecutor(store.parallel_requests, "kvorum-store")
    try:
        for item in items:
            pending.append((item, pool.submit(request, item)))
            size += size_of(item)
            while len(pending) >= 2 * store.parallel_requests or size >= READ_AHEAD_BYTES:
                oldest, future = pending.popleft()
                size -= size_of(oldest)
                yield oldest, future.result
        for item, future in pending:
            yield item, future.result
    finally:
        pool.shutdown(wait=False, cancel_futures=True)


def delete_all(store: Store, names: Iterable[str]) -> None:
    """Delete files, in no particular order."""
    for _, wait in run_ahead(store, store.delete, names):
        wait()
