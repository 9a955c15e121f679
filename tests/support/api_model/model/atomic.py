"""A record of an atomic table, which must be linearizable.

The check searches for an order of the calls that explains all their results (Wing and Gong, 1993).
Unlike ``kvorum.simulator.checks.linearizable``, it is not told in which order the nodes applied
the writes. Histories are short, so the search is quick.
"""

from collections.abc import Callable
from dataclasses import dataclass
from operator import attrgetter
from typing import NamedTuple

from tests.support.api_model.model.drop import Drop
from tests.support.api_model.model.history import NEVER, PERMANENT, Call, Expiry, Mismatch, Outcome

SEARCH_STEPS_MAX = 5_000


class SearchTooLong(Exception):
    """So many writes have an unknown outcome that the history could not be judged."""


class State(NamedTuple):
    value: int | None = None
    expiry: Expiry = PERMANENT


@dataclass(eq=False)
class Operation:
    call: Call
    description: str
    # Returns the state after the operation, or None if it cannot have happened in this state.
    apply: Callable[[State], State | None]
    # Whether the operation does not depend on the state before it.
    is_blind: bool = False
    is_write: bool = True
    # Whether the operation is a read that has found no value.
    is_miss: bool = False

    @property
    def deadline(self):
        """A write with an unknown outcome can take effect at any later time, or never."""
        return self.call.ended if self.call.outcome is Outcome.OK else NEVER


class AtomicRecord:
    empty = frozenset()

    def __init__(self, drop=None):
        self._operations = []
        self._drop = drop or Drop()

    def add(self, call, description, apply, is_blind=False):
        self._operations.append(Operation(call, description, apply, is_blind))

    def write(self, call, value, expiry, condition=None):
        """``condition`` is a predicate of the previous value."""

        def apply(old):
            if condition is not None and not condition(old.value):
                return None
            return State() if value is None else State(value, expiry())

        self.add(call, f"write {value}", apply, is_blind=condition is None)

    def delete(self, call):
        self.write(call, None, None)

    def overwrite(self, call, contents, expiry):
        self.write(call, min(contents, default=None), expiry)

    def check(self, read, values, expires_at=None):
        """Check a read of a listing or a copy, which need not be ordered among other reads."""
        self._verify_with(_read(read, values, expires_at))

    def observe(self, read, values, expires_at=None):
        """Check a read of one key, and add it to the history."""
        self._operations.append(_read(read, values, expires_at))
        self.verify()

    def may_have_contents(self, read):
        call = Call(read.began, read.ended, Outcome.OK)
        any_value = Operation(call, "read a value", _if_present, is_write=False)
        try:
            self._verify_with(any_value)
        except Mismatch:
            return False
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
        """Check the history, unless writes are under way. The check is cheaper once they end."""
        if all(one.call.ended < NEVER for one in self._operations):
            self._verify_with()

    def _verify_with(self, *reads):
        operations = [one for one in self._operations if one.call.outcome is not Outcome.REFUSED]
        operations += reads
        if not _has_order(operations) and not self._has_order_despite_drop(operations):
            history = "; ".join(
                f"{one.description} from {one.call.began} to {one.call.ended} "
                f"({one.call.outcome.name})"
                for one in operations[-8:]
            )
            raise Mismatch(f"not linearizable: the history ends with {history}")

    def _has_order_despite_drop(self, operations):
        """A drop can delete the record at any time, and a read that overlaps it can miss it."""
        drop = self._drop
        kept = [one for one in operations if not (one.is_miss and drop.overlaps(one.call))]
        deletes = [
            Operation(Call(call.began), "drop", lambda state: State(), is_blind=True)
            for call in drop.attempts
        ]
        if not deletes or not _has_order(kept + deletes):
            return False
        drop.count_excuse()
        return True


def _read(read, values, expires_at):
    def apply(state):
        if set(values) != {state.value} - {None}:
            return None
        if values and expires_at is not None and not state.expiry.allows(expires_at):
            return None
        return state

    description = f"read {sorted(values)}, expiring at {expires_at}"
    call = Call(read.began, read.ended, Outcome.OK)
    return Operation(call, description, apply, is_write=False, is_miss=not values)


def _if_present(state):
    return None if state.value is None else state


def _has_order(operations):
    """Search depth first, and try the operation that must end soonest first."""
    required = sorted(
        (one for one in operations if one.deadline < NEVER), key=attrgetter("deadline")
    )
    optional = [one for one in operations if one.deadline == NEVER]
    # For the remaining required operations and a state: the sets of optional operations that were
    # used to get there. Having used more of them cannot help.
    visited = {}
    pending = [(tuple(required), frozenset(), State(), False)]
    for _ in range(SEARCH_STEPS_MAX):
        if not pending:
            return False
        left, used, state, follows_optional = pending.pop()
        if not left:
            return True
        earlier = visited.setdefault((left, state), [])
        if any(other <= used for other in earlier):
            continue
        earlier.append(used)
        # A client starts its next call at the very time at which the previous one has ended.
        deadline = left[0].deadline
        ready = [left[0]] + [one for one in left[1:] if one.call.began < deadline]
        unused = [one for one in optional if one.call.began < deadline and one not in used]
        # A read that fits now changes nothing, so there is no point in postponing it.
        if state.expiry.earliest > deadline:
            reads = (one for one in ready if not one.is_write and one.apply(state) is not None)
            if (read := next(reads, None)) is not None:
                ready, unused = [read], []
        for one in reversed(ready + unused):
            # An optional write is pointless if a blind write replaces it at once.
            if (follows_optional and one.is_blind) or _must_wait(one.call, ready):
                continue
            for before in _with_expiry(state, one.call.began, deadline):
                if (after := one.apply(before)) is None:
                    continue
                if one.deadline == NEVER:
                    pending.append((left, used | {one}, after, True))
                else:
                    pending.append((tuple(o for o in left if o is not one), used, after, False))
    raise SearchTooLong


def _must_wait(call, operations):
    return any(
        0 < other.call.index < call.index or (call.follows and call.keeps_order_after(other.call))
        for other in operations
    )


def _with_expiry(state, earliest, latest):
    """Yield the states that a record can be in between two times."""
    if state.expiry.latest > earliest:
        yield state
    if state.expiry.earliest <= latest and state.value is not None:
        yield State()
