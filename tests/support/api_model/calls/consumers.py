"""Change feeds, ``follow()`` and triggers.

A consumer keeps a copy of its table. At the end of a run it catches up, and its copy is judged like
a read of every record. A feed must also have delivered every acknowledged write.
"""

from collections import Counter
from contextlib import suppress
from dataclasses import replace

import kvorum
from kvorum.simulator.exemptions import Exemption
from kvorum.triggers import DeadLetters, drop_trigger, run_trigger
from tests.support.api_model.calls import CRDTS, NATIVE, VALUES, step
from tests.support.api_model.calls.keys import write_value
from tests.support.api_model.calls.listings import text_of
from tests.support.api_model.model.atomic import SearchTooLong
from tests.support.api_model.model.history import SECOND, Call, Mismatch, Outcome
from tests.support.api_model.model.tables import RECORD_KEYS

# "An expiry arrives about two seconds late."
EXPIRY_DELAY_US = 4 * SECOND
# A timeout "may not include the very latest writes".
FEED_DELAY_US = SECOND // 2
# One state of a key may be delivered this often in a row on a healthy cluster.
REPEATS_MAX = 6
# Workers end by themselves only when they are idle, so the program stops them after this time.
WORK_US = 40 * SECOND


class Copy:
    """What a consumer has received."""

    def __init__(self, name, catch_up):
        self.name, self._catch_up = name, catch_up
        # For each record: the index of its newest change, its contents, and whether they expire.
        self.latest = {}
        # The contents of every change, by record and index.
        self.changes = {}
        self._repeats = Counter()
        # When each count in ``_repeats`` began.
        self._counted_from = {}
        self._checked = set()
        # The number of workers of ``follow()`` that have started, and of those that have ended.
        self.workers_started = self.workers_ended = 0

    def note(self, c, change):
        """Record that a change was delivered, and return its record and contents."""
        key = text_of(change.key), text_of(change.sort_key)
        if key not in RECORD_KEYS:
            raise Mismatch(f"wrong change: {key} was never written")
        if hasattr(change, "found"):
            contents = c.contents_of(change.found)
            plain = change.value if c.table.resolution in CRDTS else change.values
            same = c.contents(plain) if c.table.resolution in CRDTS else c.numbers(plain)
            if same != contents or change.deleted == bool(change.found):
                raise Mismatch(f"wrong change: {change} contradicts itself")
        else:
            contents = c.numbers([] if change.deleted else [change.value])
            if self.changes.setdefault((key, change.index), contents) != contents:
                raise Mismatch(f"wrong change: two changes of {key} have the index {change.index}")
        # The change can show any state that the record has ever had.
        if (key, change.index) not in self._checked:
            c.table.records[key].check(Call(0, c.now, over_at=c.now), contents)
            self._checked.add((key, change.index))
        return key, contents

    def apply(self, c, change):
        key, contents = self.note(c, change)
        index, previous = self.latest.get(key, (-1, None))
        if change.index >= index:
            self.latest[key] = change.index, contents
        writes = len(c.table.stored[key])
        self._repeats[key, writes] = self._repeats[key, writes] + 1 if contents == previous else 0
        since = self._counted_from.setdefault((key, writes), c.now)
        if self._repeats[key, writes] > REPEATS_MAX:
            if not c.program.excuse_after_fault(Exemption.REPEATED_DELIVERY, since):
                raise Mismatch(f"no progress: {self.name} gets {contents} of {key} over and over")
            # A fault explains only the repetitions that it overlaps.
            self._repeats[key, writes], self._counted_from[key, writes] = 0, c.now
        return key

    def check_complete(self, c, since, until):
        """Check that a feed has delivered the writes that were acknowledged in a period."""
        for key, writes in c.table.stored.items():
            for call, stored in writes:
                is_change = stored.value is not None and call.outcome is Outcome.OK
                if is_change and since <= call.began and call.ended <= until:
                    delivered = self.changes.get((key, stored.index))
                    if delivered != c.numbers([c.encoding.value_of(_number(c, stored))]):
                        raise Mismatch(
                            f"missed change: {self.name} has {delivered} instead of "
                            f"{stored.value!r} for {key}"
                        )

    def finish(self, c):
        call = Call(c.now - EXPIRY_DELAY_US * c.table.may_have_lifetimes)
        self._catch_up(c, self)
        c.end(call, None)
        for key, record in c.table.records.items():
            _, contents = self.latest.get(key, (0, record.empty))
            try:
                record.check(call, contents)
            except Mismatch as error:
                raise Mismatch(f"stale copy: {self.name}, {key}: {error}") from None
        if self.changes:
            self.check_complete(c, 0, call.began)


def _number(c, stored):
    """Decode the value of a write, which may have used another of the table's encodings."""
    *others, last = c.table.encodings
    for encoding in others:
        try:
            return encoding.number_of(stored.value)
        except Mismatch:
            continue
    return last.number_of(stored.value)


def _copy(c, name, catch_up):
    return c.table.parts.setdefault(name, Copy(name, catch_up))


def _read_feed(c, copy, seconds=1.0, most=None):
    last = {}
    with c.open().changes(copy.name, timeout_seconds=seconds) as changes:
        for count, change in enumerate(changes, 1):
            key, _ = copy.note(c, change)
            if change.index < last.get(key, 0):
                raise Mismatch(f"wrong change: the changes of {key} are out of order")
            last[key] = change.index
            if change.index >= copy.latest.get(key, (0,))[0]:
                copy.latest[key] = change.index, copy.changes[key, change.index]
            if c.chance(0.1):
                changes.commit()
            if count == most:
                break


@step(("atomic",), weight=0.7)
def read_named_feed(c):
    seconds, most = c.random.choice((0, 0.3, 3)), c.random.choice((None, 1, 3))
    _read_feed(c, _copy(c, "feed", _read_feed), seconds, most)


@step(("atomic",), weight=0.7)
def watch_feed(c):
    """A feed without a name delivers the changes that follow its start."""
    copy = Copy("a feed without a name", None)
    changes = c.open().changes(timeout_seconds=c.random.choice((0.3, 3)))
    began = c.now
    try:
        for change in changes:
            copy.note(c, change)
    finally:
        changes.close()
    is_healthy = c.program.is_healthy_since(c.now - FEED_DELAY_US)
    with c.program.excusing(Exemption.STALE_READ.when(not is_healthy)):
        copy.check_complete(c, began, c.now - FEED_DELAY_US)


def _follow(c, copy, *options):
    """Run a worker. It may lack the lease at its timeout only if another worker can have it."""
    ended_before = copy.workers_ended
    copy.workers_started += 1
    try:
        _work(c, copy, *options)
    except (kvorum.LockTimeout, kvorum.LockLost):
        has_rival = copy.workers_started - ended_before > 1
        # A fault may have kept an earlier worker from releasing its lease.
        if not (has_rival or c.program.excuse_after_fault(Exemption.INTERRUPTED_LOCK, 0)):
            raise
    finally:
        copy.workers_ended += 1


def _work(c, copy, seconds=1.0, lease_seconds=30, slow_key=None):
    table = c.open_elements() if c.table.resolution in CRDTS and c.chance(0.5) else c.open()
    end = c.now + WORK_US
    with table.follow(copy.name, timeout_seconds=seconds, lease_seconds=lease_seconds) as changes:
        for change in changes:
            if copy.apply(c, change) == slow_key:
                c.program.sleep(2 * lease_seconds * SECOND)
            if c.chance(0.1):
                changes.commit()
            if c.now > end:
                break
        if c.chance(0.3):
            changes.close()


def _follow_to_the_end(c, copy):
    if not c.program.is_healthy_since(0):
        # A fault may have kept the last worker from releasing its lease.
        _follow(c, copy, copy.lease_seconds + 1)
    _follow(c, copy)
    listed = [one for one in c.client.consumers(c.table.name) if one.name == copy.name]
    if len(listed) != 1:
        raise Mismatch(f"wrong listing: consumers() has {len(listed)} entries for {copy.name}")


@step(NATIVE, weight=0.7)
def follow(c):
    """Run one or two workers of a consumer. In some runs, one key outlasts their lease."""
    copy, random = _copy(c, "follower", _follow_to_the_end), c.program.random_for("follow")
    copy.lease_seconds = random.choice((1, 1, 5))
    slow_key = random.choice((None, c.program.keys[0])) if copy.lease_seconds == 1 else None
    seconds = c.random.choice((0.3, 3))
    callers = [c, replace(c, client=c.program.other_client(c.client))][: c.random.randint(1, 2)]
    options = seconds, copy.lease_seconds, slow_key
    c.program.together([lambda one=one: _follow(one, copy, *options) for one in callers])


def _trigger(c, copy, failing_key=None):
    mismatches = []

    def handle(changes):
        try:
            for change in changes if is_batched else [changes]:
                key, contents = copy.note(c, change)
                if key == failing_key:
                    raise RuntimeError("the handler has failed")
                if change.index >= copy.latest.get(key, (0,))[0]:
                    copy.latest[key] = change.index, contents
        except (Mismatch, SearchTooLong) as error:
            mismatches.append(error)

    is_batched = c.chance(0.3)
    table = c.open_elements() if c.table.resolution in CRDTS else c.open()
    result = run_trigger(table, copy.name, handle, until_idle=True, batch=is_batched)
    if mismatches:
        raise mismatches[0]
    if result.dead_letters and failing_key is None:
        raise Mismatch("wrong change: a handler that never fails has dead letters")


def _trigger_to_the_end(c, copy):
    _trigger(c, copy)
    letters = DeadLetters(c.client, c.table.name, copy.name)
    if letters.all():
        letters.retry()
        _trigger(c, copy)
        letters.discard()
    if letters.all():
        raise Mismatch("wrong listing: dead letters remain after discard()")


@step(NATIVE, weight=0.5)
def trigger(c):
    """Run a trigger until it is idle. Sometimes its handler fails for one key."""
    failing_key = c.key if c.chance(0.3) else None
    if failing_key and c.table.resolution in VALUES:
        write_value(c)  # So that there is a change to fail for.
    # A trigger gives up after 20 dead letters in a row.
    with suppress(*[kvorum.TriggerFailed] * bool(failing_key)):
        _trigger(c, _copy(c, "trigger", _trigger_to_the_end), failing_key)


@step(NATIVE, weight=0.2)
def drop_consumers(c):
    """Drop a consumer or trigger. A new one of the same name receives all keys again."""
    name = f"temporary-{c.program.new_number()}"
    run, drop = c.random.choice(
        (
            (_follow, lambda: c.client.drop_consumer(c.table.name, name)),
            (_trigger, lambda: drop_trigger(c.client, c.table.name, name)),
        )
    )
    run(c, Copy(name, None))
    drop()
    call, copy = Call(c.now - EXPIRY_DELAY_US), Copy(name, None)
    run(c, copy)
    c.end(call, None)
    with c.program.excusing(Exemption.STALE_READ.when(not call.is_healthy)):
        for key, record in c.table.records.items():
            record.check(call, copy.latest.get(key, (0, record.empty))[1])
