"""Holds back writes while a backup reads its table, because a scan is not a snapshot."""

from typing import Final, TypeVar

from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.runtime import Steps

T = TypeVar("T")
POLL_SECONDS: Final = 0.005


class WritePause:
    """Lets either writes or snapshots run.

    Transactions must always pass through ``run_write``. Other writes need to do so only while
    ``is_wanted``: one that began earlier is concurrent with the snapshot, which may include it.
    """

    def __init__(self) -> None:
        self._snapshots = 0
        self._writes = 0

    @property
    def is_wanted(self) -> bool:
        return self._snapshots > 0

    def run_write(self, call: ApiCall, operation: Operation) -> Steps[bytes]:
        while self._snapshots:
            call.api.call_limit.forget(call)  # The pause is no sign of overload.
            yield from call.pause(POLL_SECONDS)
        self._writes += 1
        try:
            return (yield from operation(call))
        finally:
            self._writes -= 1

    def run_snapshot(self, call: ApiCall, reads: Steps[T]) -> Steps[T]:
        self._snapshots += 1
        try:
            while self._writes:
                yield from call.pause(POLL_SECONDS)
            return (yield from reads)
        finally:
            self._snapshots -= 1
