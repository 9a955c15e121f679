"""Makes items of the target equal to those of the source, from several threads at once.

Two reads of one key must reach the target in the order in which they were made. A thread therefore
holds a key from before it reads the source until the target has acknowledged its write. A Scan
cannot do that, because it learns its keys only from the response. Its page instead omits each key
that another thread has held since the page was requested. That thread has written the key, and any
change after its read is in the source's stream.
"""

from collections.abc import Callable, Collection, Hashable, Iterator, Sequence
from contextlib import contextmanager
from threading import Condition
from typing import Final

from kvorum.dynamodb.move.remote.equality import are_equal, has_expired, key_text
from kvorum.dynamodb.move.remote.errors import RequestFailed
from kvorum.dynamodb.move.remote.table import Page, RemoteTable
from kvorum.dynamodb.operations.schema.attribute_values import Item

WRITE_ATTEMPTS: Final = 3
CLOCK_SKEW_SECONDS: Final = 60  # The target may expire an item this much earlier than we expect.
ByKey = dict[Hashable, Item]


class KeyLocks:
    """The keys that threads are copying."""

    def __init__(self) -> None:
        self._changed = Condition()
        self._held: set[Hashable] = set()
        # For each page of a Scan that is being read, the keys that were released meanwhile.
        self._released: dict[object, set[Hashable]] = {}

    @contextmanager
    def holding(self, keys: Collection[Hashable]) -> Iterator[None]:
        """Wait until all keys are free, and hold them during the block."""
        with self._changed:
            self._changed.wait_for(lambda: self._held.isdisjoint(keys))
            self._held.update(keys)
        try:
            yield
        finally:
            self._release(keys)

    @contextmanager
    def scanning(self) -> Iterator[Callable[[Collection[Hashable]], list[Hashable]]]:
        """Yield a function that holds and returns those keys that nobody has held in the block."""
        page, taken = object(), list[Hashable]()

        def take(keys: Collection[Hashable]) -> list[Hashable]:
            with self._changed:
                released = self._released.pop(page)
                taken.extend(key for key in keys if key not in released and key not in self._held)
                self._held.update(taken)
            return taken

        with self._changed:
            self._released[page] = set()
        try:
            yield take
        finally:
            with self._changed:
                self._released.pop(page, None)
                self._held.difference_update(taken)  # Other pages do not have these keys.
                self._changed.notify_all()

    def _release(self, keys: Collection[Hashable]) -> None:
        with self._changed:
            self._held.difference_update(keys)
            for released in self._released.values():
                released.update(keys)
            self._changed.notify_all()


class Copier:
    """Copies items between two tables with the same key attributes."""

    def __init__(
        self, source: RemoteTable, target: RemoteTable, before_write: Callable[[], object]
    ) -> None:
        """``before_write`` runs before each write to the target, and may wait or raise."""
        self._source = source
        self._target = target
        self._before_write = before_write
        self._keys = source.keys
        self._locks = KeyLocks()

    def copy_page(self, pages: Iterator[Page]) -> Page:
        """Read the next page of a Scan of the source, and write its items."""
        with self._locks.scanning() as take:
            page = next(pages)
            items = self._keys.index(page.items)
            self._write({key: items[key] for key in take(items)}, items)
        return page

    def copy(self, keys: Sequence[Item], check: bool) -> None:
        """Copy the current state of distinct keys. With ``check``, also read it back."""
        wanted = self._keys.index(keys)
        with self._locks.holding(wanted):
            items = self._read(self._source, wanted)
            if check:
                self._write_and_check(wanted, items)
            else:
                self._write(wanted, items)

    def repair(self, keys: Sequence[Item]) -> int:
        """Copy those of some distinct keys whose items differ, and return their number."""
        wanted = self._keys.index(keys)
        with self._locks.holding(wanted):
            items = self._read(self._source, wanted)
            differing = self.differing(wanted, items)
            self._write_and_check(differing, items)
        return len(differing)

    def differing(self, keys: ByKey, items: ByKey, margin_seconds: float = 0) -> ByKey:
        """Return the keys for which the target does not have the source's ``items``."""
        copies, expiry = self._read(self._target, keys), self._target.expiry_attribute
        return {
            key: attributes
            for key, attributes in keys.items()
            if not are_equal(items.get(key), copies.get(key))
            and (key in copies or not has_expired(items[key], expiry, margin_seconds))
        }

    def _read(self, table: RemoteTable, keys: ByKey) -> ByKey:
        return self._keys.index(table.get([*map(self._keys.of, keys.values())]))

    def _write_and_check(self, keys: ByKey, items: ByKey) -> None:
        for _ in range(WRITE_ATTEMPTS):
            self._write(keys, items)
            if not (keys := self.differing(keys, items, CLOCK_SKEW_SECONDS)):
                return
        key = key_text(self._keys.of(next(iter(keys.values()))))
        raise RequestFailed(
            f"the item {key} of {self._target.name} in the target still differs after it was "
            "written. Stop any other program that writes to the target, and try again"
        )

    def _write(self, keys: ByKey, items: ByKey) -> None:
        """Put the items of these keys, and delete the keys that have none."""
        puts = [items[key] for key in keys if key in items]
        deletes = [self._keys.of(one) for key, one in keys.items() if key not in items]
        try:
            self._target.write(puts, deletes, self._before_write)
        except RequestFailed as error:
            if error.name != "ValidationException":
                raise
            # AWS refuses an item that is older than an index and does not fit it, even if the
            # table already has that item.
            differing = self.differing(keys, items)
            if len(keys) == 1 and differing:
                key = key_text(self._keys.of(*keys.values()))
                raise RequestFailed(
                    f"the target refuses the item {key} of {self._target.name}. Correct that item "
                    f"in the source, and try again. {error}"
                ) from None
            for identity, attributes in differing.items():
                self._write({identity: attributes}, items)
