"""The records of the tables that are not atomic: values, sets, maps and counters.

Each class has ``check(read, contents, expires_at)``, ``delete(call)`` and ``overwrite``, as
``AtomicRecord`` does. Contents are a set of values or elements, a dict of fields, or a number.
"""

from dataclasses import replace
from functools import reduce

from tests.support.api_model.model.history import (
    NEVER,
    PERMANENT,
    PRECISION_US,
    Call,
    Excuse,
    Expiry,
    Mismatch,
    Outcome,
)
from tests.support.api_model.model.register import CURRENT, Register, Write

# The elements of sets, and the fields of maps.
NAMES = (1, 2, 3, 4)
# Beyond this many uncertain additions, a counter is only compared with its bounds.
SUBSET_SIZE_MAX = 14


class ValueRecord:
    """A record of a table with siblings, or of a last-write-wins table."""

    empty = frozenset()

    def __init__(self, is_lww, drop=None):
        self.register = Register(is_lww, drop)
        self._touches = []

    def write(self, call, value, expiry, context=CURRENT, may_move=False):
        write = Write(call, value, context, expiry, may_move=may_move)
        self.register.writes.append(write)
        for touch, new_expiry in self._touches:
            if value is not None and touch.may_see(call):
                self._copy(write, touch, new_expiry)

    def withdraw(self, call):
        """Forget what a call has written so far, because that attempt was refused."""

        def is_withdrawn(write):
            return write is not None and (write.call is call or is_withdrawn(write.original))

        self.register.writes[:] = [one for one in self.register.writes if not is_withdrawn(one)]

    def delete(self, call, context=CURRENT):
        self.register.writes.append(Write(call, None, context))

    def overwrite(self, call, contents, expiry):
        self.delete(call)
        for value in contents:
            self.write(call, value, expiry, context=())

    def touch(self, call, expiry):
        """Record the start of a touch. Return a function to call if it has found a value."""
        self._touches.append((call, expiry))
        for write in self.register.candidates(call):
            self._copy(write, call, expiry)

        def finish():
            found = [one for one in self.register.candidates(call) if one.call is not call]
            if not found:
                raise Mismatch("wrong value: a touch has found a value, but the key has none")
            if len(found) == 1 and call.is_healthy:
                self.register.touched += [
                    (one.original, one) for one in self.register.writes if one.call is call
                ]

        return finish

    def _copy(self, write, call, expiry):
        self.register.writes.append(Write(call, write.value, (), expiry, original=write))

    def may_have_contents(self, read):
        return bool(self.register.candidates(read))

    @property
    def last_write_at(self):
        return max((write.call.visible_at for write in self.register.writes), default=0)

    def check(self, read, values, expires_at=None):
        """``expires_at`` is a time, ``NEVER``, or None if the caller has not seen it."""
        if error := self.register.error(read, values):
            raise Mismatch(f"wrong value: {sorted(values)} was read, but {error}")
        if expires_at is not None and len(values) == 1:
            writes = [write for write in self.register.candidates(read) if write.value in values]
            if not any(write.expiry().allows(expires_at) for write in writes):
                raise Mismatch(
                    f"wrong expiry: {expires_at} is not in {[one.expiry() for one in writes]}"
                )


class ElementRecord:
    """A set or a map. All elements expire together."""

    def __init__(self, is_map, drop=None):
        self.is_map = is_map
        self.empty = {} if is_map else frozenset()
        self._registers = {name: Register(drop=drop) for name in NAMES}
        self._changes = []
        self._unfinished = 0  # The number of changes whose ``finish`` has not been called.
        self._expiry = PERMANENT
        # When the key last expired.
        self._ended_at = 0

    def _remove_all(self, call):
        for register in self._registers.values():
            register.writes.append(Write(call, None))

    def _expire(self, now):
        """Record an expiry that may have happened by now, or must have, as a removal."""
        earliest, latest = self._expiry
        if earliest <= now:
            self._remove_all(Call(earliest, now, over_at=now))
        if latest <= now and all(call.visible_at <= latest for call in self._changes):
            self._remove_all(Call(latest, latest, Outcome.OK, True, True, latest, latest))
            self._expiry, self._ended_at = PERMANENT, latest

    def delete(self, call):
        self._expire(call.began)
        self._changes.append(call)
        self._remove_all(call)

    def overwrite(self, call, contents, expiry):
        self.delete(call)
        self._write(call, contents if self.is_map else {name: name for name in contents})
        self._expiry = expiry()

    def _write(self, call, written):
        for name, value in written.items():
            self._registers[name].writes.append(Write(call, value))

    def change(self, call, written, removed, rule):
        """Record the start of a change. Return a function to call when it has ended.

        ``written`` has the value of each name. ``rule(expiry)`` returns the key's expiry after the
        change, given the expiry before it, or None if the key was empty.
        """
        self._expire(call.began)
        before, before_call = self._expiry, replace(call, over_at=call.began, is_reliable=True)
        registers = self._registers.values()
        may_be_empty = all(
            register.drop.attempts or not register.lost(before_call, ()) for register in registers
        )
        may_have_elements = any(register.candidates(before_call) for register in registers)
        # A change can begin at the instant at which another ends, but before its ``finish``.
        has_overlap = self._unfinished > 0
        self._unfinished += 1
        self._changes.append(call)
        self._write(call, dict.fromkeys(removed) | written)

        def widen():
            for old in (self._expiry, None):
                self._expiry = self._expiry.either(Expiry(rule(old).earliest, self._expiry.latest))

        def finish():
            self._expiry, widened = before, self._expiry
            is_alone = all(one is call or one.visible_at <= call.began for one in self._changes)
            self._unfinished -= 1
            if is_alone and not has_overlap and call.is_healthy and call.outcome is Outcome.OK:
                is_expiring = before.earliest <= call.ended
                olds = [before] * may_have_elements + [None] * (may_be_empty or is_expiring)
                self._expire(call.ended)
                self._expiry = reduce(Expiry.either, map(rule, olds), Expiry(NEVER, 0))
            else:
                self._expiry = widened.either(rule(widened)).either(rule(None))
                self._expire(call.ended)

        widen()
        return finish

    def check(self, read, contents, expires_at=None):
        self._expire(read.ended)
        fields = contents if self.is_map else {name: name for name in contents}
        if not fields.keys() <= self._registers.keys():
            raise Mismatch(f"wrong element: {contents} has a name that was never written")
        for name, register in self._registers.items():
            if error := register.error(read, [fields[name]] if name in fields else []):
                raise Mismatch(f"wrong element: {contents} was read, but for {name}, {error}")
        is_settled = all(read.sees(call) for call in self._changes) and self._ended_at < read.began
        if contents and expires_at and is_settled:
            if not self._expiry.allows(expires_at):
                raise Mismatch(f"wrong expiry: {expires_at} is not in {self._expiry}")
            if read.is_healthy:
                # The read has shown which of the possible lifetimes the key has.
                self._expiry = Expiry(expires_at, min(expires_at + PRECISION_US, NEVER))

    def check_element(self, read, name, values):
        """Check a read of one element or field. ``values`` is empty if it was missing."""
        self._expire(read.ended)
        if error := self._registers[name].error(read, values):
            raise Mismatch(f"wrong element: {values} was read for {name}, but {error}")

    def check_size(self, read, size):
        self._expire(read.ended)
        if not size:
            self.check(read, self.empty)
        elif size > sum(bool(one.candidates(read)) for one in self._registers.values()):
            raise Mismatch(f"wrong element: len() is {size}, but fewer elements can exist")

    def may_have_contents(self, read):
        self._expire(read.ended)
        return any(register.candidates(read) for register in self._registers.values())

    @property
    def last_write_at(self):
        return max((call.visible_at for call in self._changes), default=0)


class CounterRecord:
    """A counter: the sum of the additions that no reset has seen."""

    empty = 0

    def __init__(self, drop=None):
        self._register = Register(drop=drop)
        self._amounts = []

    def add(self, call, amount):
        self._register.writes.append(Write(call, len(self._amounts), ()))
        self._amounts.append(amount)

    def delete(self, call):
        self._register.writes.append(Write(call, None))

    def overwrite(self, call, contents, expiry):
        self.delete(call)
        self.add(call, contents)

    def may_have_contents(self, read):
        return bool(self._register.candidates(read))

    @property
    def last_write_at(self):
        return max((write.call.visible_at for write in self._register.writes), default=0)

    def check(self, read, total, expires_at=None):
        if error := self._error(read, total):
            raise Mismatch(f"wrong count: {total} was read, but {error}")
        if (strict := self._register.without_faults(read)) and self._error(strict, total):
            read.use(Excuse.STALE_READ)
        if expires_at not in (None, NEVER):
            raise Mismatch("wrong expiry: a counter expires")

    def _error(self, read, total):
        error = self._error_with(read, total, self._register.lost(read, ()))
        is_part = error and not self._error_with(read, total, [])
        return "" if is_part and self._register.drop.excuses_missing_records(read) else error

    def _error_with(self, read, total, required):
        possible = [write.value for write in self._register.candidates(read)]
        optional = [self._amounts[number] for number in possible if number not in required]
        rest = total - sum(self._amounts[number] for number in required)
        sums = {0}
        for amount in optional[:SUBSET_SIZE_MAX]:
            sums |= {earlier + amount for earlier in sums}
        least = sum(min(amount, 0) for amount in optional[SUBSET_SIZE_MAX:])
        most = sum(max(amount, 0) for amount in optional[SUBSET_SIZE_MAX:])
        if any(least <= rest - one <= most for one in sums):
            return ""
        return f"the counter is {total - rest} plus some of {optional}"
