"""The writes of one value, element or field in a table that is not atomic.

Such a table is not linearizable, so a read is judged by the writes that it must see and those that
it may see. A value may be returned unless a write that the read must see has certainly replaced
it. A value must be returned unless something may have replaced it, or it may have expired.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace

from tests.support.api_model.model.drop import Drop
from tests.support.api_model.model.history import PERMANENT, Call, Excuse, Expiry, Outcome

# In place of a context: the write replaces whatever its coordinator reads.
CURRENT = object()


@dataclass(eq=False)
class Write:
    call: Call
    # None for a delete or a removal.
    value: int | None
    # The values that the write's context covers, or ``CURRENT``.
    replaces: object = CURRENT
    # A function, because the bounds are known only when the call has ended.
    expiry: Callable[[], Expiry] = lambda: PERMANENT
    # For a touch: the write whose value it stores again, if that value is still there.
    original: "Write | None" = None
    # Whether the write may be sent to a second node, which leaves a duplicate.
    may_move: bool = False

    @property
    def is_applied(self):
        return self.call.outcome is Outcome.OK and self.original is None


class Register:
    """With ``is_lww``, the write with the latest timestamp replaces all others."""

    def __init__(self, is_lww=False, drop=None):
        self.is_lww = is_lww
        self.drop = drop or Drop()
        self.writes = []
        # Pairs of a write and the touch that has certainly given it another expiry.
        self.touched = []

    def _goes_by_time(self, write):
        """A delete with a context removes only what it has seen, unless an update has sent it."""
        is_limited = write.value is None and write.replaces is not CURRENT and not write.may_move
        return self.is_lww and not is_limited

    def _must_replace(self, later, write):
        if later.original is write and (write, later) in self.touched:
            return True
        if later is write or not later.is_applied:
            return False
        if self.is_lww and later.value is not None and write.call.over_at <= later.call.began:
            return True
        if self._goes_by_time(later) and later.call.keeps_order_after(write.call):
            return True
        if later.replaces is CURRENT:
            return later.call.sees(write.call)
        if write.value not in later.replaces or (write.may_move and not write.call.is_healthy):
            return False
        # After a touch or an undo, the context may cover another write of the same value.
        return sum(other.value == write.value for other in self.writes) == 1

    def _may_replace(self, later, write):
        if later is write or later.call.outcome is Outcome.REFUSED:
            return False
        if later.original is not None:
            return later.original is write
        if self._goes_by_time(later) and not write.call.keeps_order_after(later.call):
            return write.call.began <= later.call.over_at
        if later.replaces is CURRENT:
            return later.call.may_see(write.call)
        return write.value in later.replaces

    def candidates(self, read):
        """Return the writes of the values that a read may return."""
        return [write for write in self.writes if self._is_candidate(read, write)]

    def _is_candidate(self, read, write):
        return (
            write.value is not None
            and read.may_see(write.call)
            and write.expiry().latest > read.began
            and not any(
                read.sees(later.call) and self._must_replace(later, write)
                for later in reversed(self.writes)
            )
            and (write.original is None or self._is_candidate(write.call, write.original))
        )

    def lost(self, read, values):
        """Return the acknowledged values whose absence from a read's result has no explanation."""

        def needs_no_successor(write):
            if write.value is None or write.value in values:
                return True
            is_retouched = any(old is write and read.sees(new.call) for old, new in self.touched)
            return write.expiry().earliest <= read.over_at and not is_retouched

        visible = [write for write in reversed(self.writes) if read.may_see(write.call)]
        explained = [write for write in visible if needs_no_successor(write)]
        left = dict.fromkeys(visible)
        for write in explained:
            del left[write]
        for later in explained:
            for write in [write for write in left if self._may_replace(later, write)]:
                del left[write]
                explained.append(write)
        return [write.value for write in left if write.is_applied and read.sees(write.call)]

    def without_faults(self, read):
        """Return the read as if no fault could hide a write from it, or None if none could."""
        hidden = [
            call
            for call in (write.call for write in self.writes)
            if not (read.is_healthy and call.is_healthy)
            if call.outcome is Outcome.OK and call.ended <= read.began and not read.sees(call)
        ]
        return replace(read, after=[*read.after, *hidden]) if hidden else None

    def _count_excuses(self, read, values):
        """Count the exemptions that an allowed result has needed."""
        if (strict := self.without_faults(read)) and self._error(strict, values):
            read.use(Excuse.STALE_READ)
        for write in self.writes:
            if write.call.is_healthy or write.value not in values or write.original is not None:
                continue
            seen = [one for one in self.writes if one.is_applied and read.sees(one.call)]
            later = [
                one for one in seen if one is not write and write.call.over_at <= one.call.began
            ]
            if not later or not self._is_candidate(read, write):
                continue
            if write.may_move and any(
                one.replaces is not CURRENT and write.value in one.replaces for one in later
            ):
                read.use(Excuse.DUPLICATE_SIBLING)

    def error(self, read, values):
        """Return why a read cannot have returned these values, or an empty string."""
        error = self._error(read, values)
        if not error and read.exemptions is not None:
            self._count_excuses(read, values)
        return error

    def _error(self, read, values):
        possible = {write.value for write in self.candidates(read)}
        if extra := set(values) - possible:
            return f"{sorted(extra)} cannot be there; only {sorted(possible)} can"
        if self.is_lww and len(values) > 1:
            return "a last-write-wins key has siblings"
        if (lost := self.lost(read, values)) and not self.drop.excuses_missing_records(read):
            return f"{lost} must be there, or a value that has replaced it"
        return ""
