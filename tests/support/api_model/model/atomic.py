"""A record of an atomic table, which must be linearizable.

The check searches for an order of the calls that explains all their results (Wing and Gong, 1993).
Unlike ``kvorum.simulator.checks.linearizable``, it is not told in which order the nodes applied
the writes. Histories are short, so the search is quick.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from tests.support.api_model.model.history import (
    NEVER,
    PERMANENT,
    Call,
    Expiry,
    Mismatch,
    Outcome,
)


class State(NamedTuple):
    value: int | None = None
    expiry: Expiry = PERMANENT


@dataclass(eq=False)
class Operation:
    call: Call
    description: str
    # Returns the state after the operation, or None if it cannot have happened in this state.
    apply: Callable[[State], State | None]

    @property
    def is_write(self):
        return not self.description.startswith("read")

    @property
    def deadline(self):
        """A write with an unknown outcome can take effect at any later time, or never."""
        return self.call.ended if self.call.outcome is Outcome.OK else NEVER


class AtomicRecord:
    empty = frozenset()

    def __init__(self):
        self._operations = []

    def add(self, call, description, apply):
        self._operations.append(Operation(call, description, apply))

    def write(self, call, value, expiry, condition=lambda value: True):
        def state():
            return State() if value is None else State(value, expiry())

        self.add(call, f"write {value}", lambda old: state() if condition(old.value) else None)

    def delete(self, call, condition=lambda value: True):
        self.write(call, None, None, condition)

    def overwrite(self, call, contents, expiry):
        self.write(call, min(contents, default=None), expiry)

    def check(self, read, values, expires_at=None):
        """Check a read of a listing or a copy, which need not be ordered among other reads."""
        self.observe(read, values, expires_at)
        self._operations.pop()

    def observe(self, read, values, expires_at=None):
        """Check a read of one key, and add it to the history."""

        def apply(state):
            if set(values) != {state.value} - {None}:
                return None
            if values and expires_at is not None and not state.expiry.allows(expires_at):
                return None
            return state

        call = Call(read.began, read.ended, Outcome.OK)
        self.add(call, f"read {sorted(values)}, expiring at {expires_at}", apply)
        try:
            self.verify()
        except Mismatch:
            self._operations.pop()
            raise

    def may_have_contents(self, read):
        def present(state):
            return None if state.value is None else state

        self.add(Call(read.began, read.ended, Outcome.OK), "read a value", present)
        try:
            self.verify()
        except Mismatch:
            return False
        finally:
            self._operations.pop()
        return True

    def may_have_changed(self, since):
        """Return whether a call can have written the record since a time."""
        return any(
            one.is_write and one.call.outcome is not Outcome.REFUSED and one.deadline >= since
            for one in self._operations
        )

    @property
    def last_write_at(self):
        return max((one.deadline for one in self._operations if one.is_write), default=0)

    def verify(self):
        operations = [one for one in self._operations if one.call.outcome is not Outcome.REFUSED]
        first = (frozenset(operations), State())
        pending, visited = [first], {first}
        while pending:
            left, state = pending.pop()
            deadline = min((operation.deadline for operation in left), default=NEVER)
            if deadline == NEVER:
                return
            for operation in operations:
                if operation in left and _may_be_next(operation, left, deadline):
                    for before in _with_expiry(state, operation.call.began, deadline):
                        step = (left - {operation}, operation.apply(before))
                        if step[1] is not None and step not in visited:
                            visited.add(step)
                            pending.append(step)
        history = "; ".join(
            f"{one.description} from {one.call.began} to {one.call.ended} ({one.call.outcome.name})"
            for one in operations[-8:]
        )
        raise Mismatch(f"not linearizable: the history ends with {history}")


def _may_be_next(operation, left, deadline):
    call = operation.call
    # A client starts its next call at the very time at which the previous one has ended.
    is_in_time = call.began < deadline or operation.deadline == deadline
    return is_in_time and not any(call.keeps_order_after(other.call) for other in left)


def _with_expiry(state, earliest, latest):
    """Yield the states that a record can be in between two times."""
    if state.expiry.latest > earliest:
        yield state
    if state.expiry.earliest <= latest and state.value is not None:
        yield State()
