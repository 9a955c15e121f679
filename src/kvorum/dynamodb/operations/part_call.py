"""Runs the independent parts of one API call at the same time, each as a call of its own."""

from collections.abc import Callable
from typing import NamedTuple

from kvorum.base.overrides import override
from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.runtime import ApiClient, Steps


class Part(NamedTuple):
    """An operation on one item, with its request."""

    operation: Operation
    body: bytes
    # For a write, an id from the whole call's ``next_put_id``. The parts cannot ask for their ids
    # themselves, because they would do so in a different order when the client retries.
    put_id: bytes


class _Progress:
    """The results of the parts, and the call that waits for them."""

    def __init__(self, whole: ApiCall, count: int) -> None:
        self.whole = whole
        self.results: list[bytes | Failure] = [b""] * count
        self.running = count
        self.on_done: Callable[[None], None] | None = None

    def wait(self, on_done: Callable[[None], None]) -> None:
        self.on_done = on_done

    def on_result(self, number: int, result: bytes | Failure) -> None:
        self.results[number] = result
        self.running -= 1
        on_done = self.on_done
        if not self.running and on_done is not None:
            self.on_done = None
            on_done(None)


class _PartCall(ApiCall):
    """One part. It has the rights and the age of the whole call, and responds to that call."""

    def __init__(self, progress: _Progress, number: int, part: Part) -> None:
        whole = progress.whole
        super().__init__(whole.api, part.operation, whole.client, part.body)
        self._progress = progress
        self._part_number = number
        self._put_id = part.put_id
        self._has_responded = False
        self.arrived = whole.arrived
        self._arrived_wall = whole._arrived_wall
        self.hooks = whole.hooks
        self.is_batch = True
        self.tenant = whole.tenant
        caller = whole.caller
        if caller is not None:
            self.set_caller(caller)

    @override
    def next_put_id(self) -> bytes:
        if not self.client.invocation_id():  # As for the emulator's own writes before the part's.
            return self.new_put_id()
        put_id, self._put_id = self._put_id, b""
        return put_id or self.new_put_id()

    @override
    def _respond(self, client: ApiClient, result: bytes | Failure) -> None:
        if self._has_responded:
            return  # This is the end of a cleanup after the response.
        self._has_responded = True
        whole = self._progress.whole
        whole.in_doubt_until_age = max(whole.in_doubt_until_age, self.in_doubt_until_age)
        self._progress.on_result(self._part_number, result)


def run_parts(call: ApiCall, parts: list[Part]) -> Steps[list[bytes | Failure]]:
    """Run operations concurrently, and return the response or the failure of each.

    A part that has started runs to its end even if the client disconnects.
    """
    progress = _Progress(call, len(parts))
    for number, part in enumerate(parts):
        yield from call.count_work(len(part.body))
        _PartCall(progress, number, part).begin()
    if progress.running:
        yield from call.wait_for(progress.wait)
    return progress.results
