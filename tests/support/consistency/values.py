"""Judges what reads return. This module imports nothing from kvorum.

A call *must see* a write that was acknowledged in its region before it began, in these cases:

- The write is firm.
- The nodes that acknowledged it have been reachable for ``RECONNECT_US``, or for any time if the
  same client made the write.
- The same client made the write, and no fault has begun or ended since.
- The call is an update of a last-write-wins key, the same client made the write, and its nodes have
  kept their disks.

A firm write *replaces* the earlier writes that it must see. Of other writes, either may win, but a
write never replaces one that began after it had ended, or that its own client made later.
"""

from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from itertools import combinations
from typing import Final

from tests.support.consistency.history import (
    FOREVER,
    WHOLE,
    Call,
    Contents,
    History,
    Lifetime,
    Outcome,
)
from tests.support.consistency.plans import SECOND, Key

# The time that nodes need to notice that a peer is reachable again.
RECONNECT_US: Final = SECOND
# After this time without a fault, all owners have a write.
SPREAD_US: Final = SECOND // 4
REMOVALS: Final = ("delete", "remove")
WRITES: Final = ("put", "put_many", "set", "update", "add", "touch", *REMOVALS)
READ_FIRST: Final = ("update", "remove")  # The client sends their writes only after a read.


def wrong_values(history: History) -> Iterator[str]:
    writes = defaultdict(list)
    for call in history.calls:
        if call.kind in WRITES and call.outcome is not Outcome.REFUSED:
            writes[call.key].append(call)
    keys = {key: KeyRules(history, key, writes[key]) for key in history.scenario.keys}
    for call in history.calls:
        # An update of siblings may read from fallback nodes, because it replaces only what it read.
        is_sloppy = call.kind == "update" and call.key.table == "siblings"
        if call.outcome is Outcome.OK and not is_sloppy:
            for key, contents in call.found.items():
                yield from keys[key].check_read(call, contents)
    for rules in keys.values():
        yield from rules.check_updates()


class KeyRules:
    """The order of the writes of one key, as far as the calls and their results determine it."""

    def __init__(self, history: History, key: Key, writes: list[Call]) -> None:
        self._history = history
        self._key = key
        self._writes = writes
        self._is_lww = key.table == "lww"
        self._skew_us = abs(history.scenario.skew_us) * (key.table in ("lww", "map"))
        self._has_one_region = len({history.region_of(write) for write in writes}) == 1
        self._must_see = cache(self._must_see)
        self._replaces = cache(self._replaces)

    # The checks.

    def check_read(self, read: Call, contents: Contents) -> Iterator[str]:
        name = "/".join(self._key)
        parts = {*contents.parts, *(write.part for write in self._writes)}
        for part in sorted(parts) if contents.only is None else [contents.only]:
            values = contents.parts.get(part, frozenset())
            text = f"{read} finds {sorted(values)} in {name} {part}".rstrip()
            writes = [
                write
                for write in self._writes
                if write.kind != "touch" and write.part in (part, WHOLE) and write is not read
            ]
            possible = {write.value for write in self._current(read, writes)}
            if not values <= possible:
                yield f"stale: {text}, but only {sorted(possible - {None})} can be current"
            for write in writes:
                is_due = write.value is not None and self._must_see(read, write)
                if is_due and not self._is_accounted_for(write, read, values, writes):
                    yield f"lost: {text}, which lacks {write}"
        if contents.lifetimes and not contents.lifetimes <= (possible := self._lifetimes(read)):
            found, expected = (sorted(map(str, one)) for one in (contents.lifetimes, possible))
            yield f"lifetime: {read} finds the lifetimes {found} in {name}, and not {expected}"

    def check_updates(self) -> Iterator[str]:
        updates = [
            write
            for write in self._writes
            if write.kind == "update" and write.outcome is Outcome.OK and self._is_exclusive(write)
        ]
        for first, second in combinations(updates if self._is_lww else (), 2):
            if self._read_by(first) & self._read_by(second):
                yield f"lost update: {first} and {second} have replaced the same value"

    # Which writes can be current.

    def _current(self, reader: Call, writes: list[Call]) -> list[Call]:
        """Return the writes that a call can find, because it need not see their replacement."""
        begun = self._begun(reader)
        seen = [write for write in writes if self._must_see(reader, write)]
        return [
            write
            for write in writes
            if write in begun and not any(self._replaces(later, write) for later in seen)
        ]

    def _begun(self, reader: Call) -> list[Call]:
        """Return the other writes that began before a call has taken effect."""
        is_over = reader.outcome is Outcome.OK
        others = [write for write in self._writes if write is not reader]
        return [write for write in others if write.start <= reader.end or not is_over]

    def _lifetimes(self, read: Call) -> set[Lifetime]:
        """A write without a lifetime of its own stands for those that it can have found."""
        possible: set[Lifetime] = set()
        reached = self._current(read, self._writes)
        for write in reached:
            if write.lifetime is not None:
                possible.add(write.lifetime)
            elif write.kind != "delete":
                is_exact = self._is_lww or self._reads_owners(write)
                found = self._current(write, self._writes) if is_exact else self._begun(write)
                reached += [one for one in found if one not in reached]
                if write.kind != "remove" and self._may_find_nothing(write):
                    possible.add(FOREVER)
        # A touch that ends without a value can have renewed one with an earlier attempt.
        return possible | {
            call.lifetime
            for call in self._history.calls
            if (call.kind, call.key) == ("touch of nothing", self._key)
            and call.start <= read.end
            and not self._history.is_calm(call.start, call.end)
        }

    def _may_find_nothing(self, write: Call) -> bool:
        if write.kind == "update":
            return not self._read_by(write)
        if not self._reads_owners(write):
            return True
        return not any(
            self._must_see(write, addition)
            and not any(
                removal.kind in REMOVALS
                and removal.part in (addition.part, WHOLE)
                and removal.start <= write.end
                and self._may_replace(removal, addition)
                for removal in self._writes
            )
            for addition in self._writes
            if addition.kind == "add"
        )

    def _is_accounted_for(
        self, write: Call, read: Call, values: frozenset[object], writes: list[Call]
    ) -> bool:
        """Return whether a read shows a write, or the end of a chain that can have replaced it."""
        later = [one for one in writes if one.start <= read.end and not self._precedes(one, write)]
        chain = [write]
        for link in chain:
            if link.value is None or link.value in values:
                return True
            chain += [one for one in later if one not in chain and self._may_replace(one, link)]
        return False

    # The relations between two calls.

    def _must_see(self, call: Call, write: Call) -> bool:
        history = self._history
        if write.outcome is not Outcome.OK or write.end > call.start or write is call:
            return False
        if call.is_final or self._key.table == "atomic":
            return True
        if history.region_of(call) != history.region_of(write):
            return False
        if not call.owners and history.may_switch_region(call, call.start - RECONNECT_US):
            return False
        if self._is_firm(write):
            return True
        is_own = call.client == write.client
        if is_own and len(history.during(write.start, call.end)) == 1:
            return True
        holders = set(write.owners + write.fallbacks)
        if any(write.start <= history.new_disks.get(node, -1) <= call.end for node in holders):
            return False
        if is_own and self._is_lww and call.kind == "update" and write.fallbacks:
            return True
        sides = history.sides(call, call.start - (0 if is_own else RECONNECT_US))
        if len(sides) != 1 or not holders <= sides[0]:
            return False
        # When a partition heals, a node can forward a pending read to the other side.
        is_forwarded = (
            history.client_of(call).is_pinned and len(history.during(call.start, call.end)) > 1
        )
        return (is_own and not is_forwarded) or history.may_reach(call) <= sides[0]

    def _replaces(self, later: Call, earlier: Call) -> bool:
        """Return whether ``earlier`` is certainly gone wherever ``later`` has arrived."""
        if later.outcome is not Outcome.OK or earlier is later:
            return False
        if self._key.table == "atomic":
            return self._must_see(later, earlier)
        is_moved = earlier.kind == "update" and self._key.table == "siblings"
        if is_moved and not self._history.is_calm(earlier.start, earlier.end):
            return False  # It can have left a duplicate on the node that it went to first.
        if later.kind == "touch" and earlier.kind != "touch" and not self._is_exclusive(later):
            return False
        if later.kind == "update" and earlier.value in self._read_by(later):
            # A fault can make the client send a write again that is still in progress.
            has_ended = earlier.outcome is Outcome.OK and earlier.end <= later.start
            return has_ended or self._history.is_calm(earlier.start - RECONNECT_US, earlier.end)
        if self._is_lww and self._precedes(earlier, later):
            return True
        if (
            later.kind in REMOVALS
            and self._is_everywhere(earlier)
            and self._must_see(later, earlier)
        ):
            return True  # A removal that reaches no owner must be refused.
        return self._reads_owners(later) and self._must_see(later, earlier)

    def _may_replace(self, later: Call, earlier: Call) -> bool:
        if later.kind == "update" and not self._is_lww:
            return earlier.value in self._read_by(later)
        return not self._precedes(later, earlier)

    def _precedes(self, first: Call, second: Call) -> bool:
        """Return whether ``first`` must not take effect after ``second``."""
        if first.number >= second.number:
            return False
        is_own = first.client == second.client
        has_ended = first.end <= second.start and (first.outcome is Outcome.OK or is_own)
        if not has_ended and not (is_own and first.kind not in READ_FIRST):
            return False
        if not self._skew_us or first.end + self._skew_us <= second.start:
            return True
        return self._reads_owners(second) and self._must_see(second, first)

    # The properties of one call.

    def _is_firm(self, write: Call) -> bool:
        return len(write.owners) >= min(2, len(self._history.region_of(write)))

    def _reads_owners(self, write: Call) -> bool:
        """Return whether the owners that acknowledged a write could also serve its read."""
        history = self._history
        has_new_disk = any(
            not history.is_calm(write.start - RECONNECT_US, write.end)
            for node in write.owners
            if history.new_disks.get(node, write.end) < write.end
        )
        is_steady = len(history.during(write.start, write.end)) == 1
        # An owner that has reconnected only after the read can still acknowledge the write.
        recent = history.during(write.start - RECONNECT_US, write.start)[:-1]
        is_pinned_removal = write.kind in REMOVALS and history.client_of(write).is_pinned
        may_lack_owners = write.fallbacks or is_pinned_removal
        is_reconnecting = may_lack_owners and any(one.down or one.cut_off for one in recent)
        return self._is_firm(write) and is_steady and not (has_new_disk or is_reconnecting)

    def _is_everywhere(self, write: Call) -> bool:
        return self._history.is_calm(write.start - RECONNECT_US, write.end + SPREAD_US)

    def _is_exclusive(self, write: Call) -> bool:
        """Return whether an update or touch had the same coordinator as all competing writes."""
        is_calm = self._history.is_calm(write.start - 2 * RECONNECT_US, write.end)
        return is_calm and self._has_one_region

    def _read_by(self, update: Call) -> frozenset[object]:
        contents = update.found.get(self._key, Contents({}))
        return contents.parts.get(WHOLE, frozenset())
