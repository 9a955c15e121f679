"""A power loss during or just after a start loses no write that was reported as durable."""

from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Any

import pytest

from kvorum.simulator.runtime.disk import Disk, SimulatedFile
from kvorum.storage.engine import StorageError
from kvorum.storage.engines.memory import DurableMemoryEngine
from kvorum.storage.flush import drain, sync_now
from kvorum.storage.store import Store
from tests.support.fakes.stores import store_on

OPERATIONS = {
    Disk: ("create", "rename", "remove", "rewrite", "sync", "sync_folder"),
    SimulatedFile: ("append", "truncate"),
    DurableMemoryEngine: ("commit",),
}
HISTORIES = 150
STARTS = 10


def record_key(number: int) -> bytes:
    return b"\1%032d" % number


class Crash(BaseException):
    """The process ends before an operation on the disk."""


class History:
    """Runs of one store, each of which can meet a full disk, a failed sync and a power loss."""

    def __init__(self, seed: int, patch: pytest.MonkeyPatch) -> None:
        self.random = Random(seed)
        self.disk, self.engine = Disk(), DurableMemoryEngine()
        self.durable = 0  # The highest position that a store has reported as durable.
        self.marks: list[tuple[int, bytes, int]] = []  # What peers could remember of each start.
        self.operations_left = -1
        for kind, names in OPERATIONS.items():
            for name in names:
                patch.setattr(kind, name, self._counted(getattr(kind, name)))

    def _counted(self, operation: Callable[..., Any]) -> Callable[..., Any]:
        def counted(*arguments: Any) -> Any:
            self.operations_left -= 1
            if self.operations_left == -1:
                raise Crash
            return operation(*arguments)

        return counted

    def _observe(self, store: Store) -> None:
        self.durable = max(self.durable, store.durable_position)
        self.marks.append((store.start_count, store.nonce, store.durable_position))

    def _run(self) -> None:
        random = self.random
        store = store_on(self.disk, self.engine, random.randbytes)
        for position in range(1, self.durable + 1):
            assert store.get(record_key(position)) == b"value", "a durable write is lost"
        assert not any(store.has_lost(*mark) for mark in self.marks)
        self._observe(store)
        for _ in range(random.randrange(5)):
            store.put(record_key(store.position + 1), b"value")
            store.end_turn()
            self.disk.fail_sync = random.random() < 0.2
            random.choice((sync_now, sync_now, drain, lambda buffer: buffer.freeze()))(store.buffer)
            self._observe(store)
        if random.random() < 0.3:
            store.close_clean(0)
            self._observe(store)

    def check(self) -> None:
        random, disk = self.random, self.disk
        for _ in range(STARTS):
            with suppress(Crash):
                self._run()
            if random.random() < 0.5:
                disk.crash(random)
            disk.fail_sync = False
            disk.free_bytes = random.choice((1 << 30, 1 << 30, random.randrange(900), -(1 << 30)))
            self.operations_left = random.choice((-1, random.randrange(30)))


def check_histories() -> None:
    for seed in range(HISTORIES):
        with pytest.MonkeyPatch.context() as patch:
            History(seed, patch).check()


def test_power_loss_during_or_after_a_start_loses_no_durable_write() -> None:
    check_histories()


def test_check_catches_a_start_that_only_syncs_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Disk, "rewrite", lambda disk, name, offset: disk.open(name).sync())
    with pytest.raises((AssertionError, StorageError), match=r"is lost|is damaged"):
        check_histories()
