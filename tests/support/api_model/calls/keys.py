"""Reads and writes of single values."""

from contextlib import contextmanager
from dataclasses import replace
from functools import reduce

import kvorum
from kvorum.simulator.exemptions import Exemption
from tests.support.api_model.caller import Read
from tests.support.api_model.calls import NATIVE, VALUES, step
from tests.support.api_model.model.atomic import State
from tests.support.api_model.model.history import NEVER, SECOND, Call, Expiry, Mismatch, Outcome
from tests.support.api_model.options import read_options, write_options

# A waiting call must notice a write within this time. Through a node that is not an owner, it polls
# once a second.
NOTICE_US = 3 * SECOND // 2
HOUR = 3600
# The bounds of an ``add``, relative to the expected sum.
BOUND_OFFSETS = (
    {}, {"at_least": 0}, {"at_least": 1}, {"at_most": 0}, {"at_most": -1},
    {"at_least": 0, "at_most": 0}, {"at_least": -9_999, "at_most": -1},
)  # fmt: skip


def last_write(c, call):
    """Choose whether a read passes the context of the record's last write. Return it, or None."""
    form = c.choose("after", ("", "context", "context_text"), 0.55)
    if not form or not c.table.stored[c.key]:
        return None
    write, stored = c.table.stored[c.key][-1]
    call.after.append(write)
    return getattr(stored, form)


@step(NATIVE, weight=4)
def get(c):
    call, options = Call(c.now), read_options(c)
    if (after := last_write(c, call)) is not None:
        options["after"] = after
    return read_record(c, call, **options)


def read_record(c, call=None, **options):
    """Read and check the caller's record, and remember the read for writes with a context."""
    call = call or Call(c.now)
    found = c.run(call, c.open().get, c.key[0], **options, **c.where)
    values = c.check_found(call, found, is_single=True)
    c.table.reads[c.key] = Read(call, values, found.context, found.context_text)
    return found


def write_value(c, ttl_us=0, **options):
    call, number = c.begin(), c.program.new_number()
    c.record.write(call, number, c.table.expiry(call, ttl_us))
    c.run(call, c.open().set, c.key[0], c.value_of(number, options), **options, **c.where)


def delete_record(c, **options):
    call = c.begin()
    c.record.delete(call)
    c.run(call, c.open().delete, c.key[0], **options, **c.where)


def afterwards(c):
    """Return the caller for a call that begins when the step's previous calls have ended."""
    return replace(c, sent_before=[])


@step(VALUES)
def like_a_dict(c):
    """``table[key]``, ``key in table``, assignment and ``del``."""
    c, table = c.at((c.key[0], "")), c.open()
    # In this order, a tour reads, tests and deletes both a value and a missing key.
    key, call, action = c.key[0], c.begin(), c.choose("action", (0, 1, 2, 3, 1, 2, 3))
    if action == 0:
        number = c.program.new_number()
        c.record.write(call, number, c.table.expiry(call, 0))
        c.run(call, table.__setitem__, key, c.value_of(number))
        return
    try:
        if action == 1:
            values = c.numbers([c.run(call, table.__getitem__, key)])
        elif action == 2:
            if not c.run(call, table.__contains__, key):
                raise KeyError(key)
            return check_present(c, call, [c.key])
        else:
            c.record.delete(call)
            return c.run(call, table.__delitem__, key)
    except kvorum.Conflict:
        return None
    except kvorum.SiblingsError as error:
        values = c.numbers(error.values)
    except KeyError:
        c.end(call, kvorum.Refused())
        values = frozenset()
    c.record.check(call, values)


def check_present(c, call, keys):
    """Check that one of these records can have had contents during a call."""
    if not any(c.table.records[key].may_have_contents(call) for key in keys):
        raise Mismatch(f"wrong value: one of {keys} was reported, but none has a value")


def value_options(c, has_retry=True):
    """Choose the options of a write of a value. Return its time to live, and all arguments."""
    ttl_us, lifetime = c.lifetime()
    return ttl_us, lifetime | c.content_type() | write_options(c, has_retry)


@step(VALUES, weight=4)
def set_value(c):
    ttl_us, options = value_options(c)
    write_value(c, ttl_us, **options)


@step(VALUES, weight=2)
def put(c):
    """A put that omits the context, or a blind one, which replaces no siblings."""
    is_blind = c.branch("blind", (False, True))
    call, number, (ttl_us, options) = c.begin(), c.program.new_number(), value_options(c)
    blind = {"context": ()} if is_blind and not c.is_atomic else {}
    c.record.write(call, number, c.table.expiry(call, ttl_us), **blind)
    value = c.value_of(number, options)
    context = {"context": None} if is_blind else {}
    c.run(call, c.open().put, c.key[0], value, **context, **options, **c.where)


@step(VALUES, weight=2)
def write_with_context(c):
    """A write with the context of a get, which may be old and of another client."""
    method = c.branch("method", ("put", "delete", "put_many", *["touch"] * c.is_atomic))
    age = c.branch("age", ("fresh", "any", "overtaken", "of a missing key"))
    if age == "of a missing key":
        delete_record(afterwards(c))
    if age != "any" or c.key not in c.table.reads:
        read_record(c)
    read = c.table.reads[c.key]
    if age == "overtaken" or (age == "of a missing key" and c.choose("written", (False, True))):
        write_value(afterwards(c))
    context = c.choose("form", (read.context, read.context_text))
    try:
        _write_with_context(c, call := c.begin(), method, read, context)
    except kvorum.Conflict as conflict:
        if not c.is_atomic:
            raise
        values = c.check_found(call, conflict.found, is_single=True)
        if values == read.values and not c.record.may_have_changed(read.call.began):
            raise Mismatch(f"false conflict: {c.key} has not changed since it was read") from None


def _write_with_context(c, call, method, read, context):
    def is_unchanged(value):
        return read.values == {value} - {None}

    if method == "touch":
        return _touch_atomic(
            c, call, HOUR * SECOND, is_unchanged, ttl_seconds=HOUR, context=context
        )
    number = None if method == "delete" else c.program.new_number()
    ttl_us, lifetime = replace(c, cases=None).lifetime()
    expiry, table = c.table.expiry(call, ttl_us), c.open()
    c.record.write(call, number, expiry, is_unchanged if c.is_atomic else read.values)
    if method == "delete":
        c.run(call, table.delete, c.key[0], context=context, **c.where)
    elif method == "put":
        c.run(call, table.put, c.key[0], c.value_of(number), context=context, **lifetime, **c.where)
    else:
        c.run(call, lambda: table.put_many([(c.key, c.value_of(number), context)], **lifetime)[0])


@step(("atomic",))
def put_if_absent(c):
    if c.choose("deleted", (False, True), 0.5):
        delete_record(afterwards(c))
    call, number, (ttl_us, lifetime) = c.begin(), c.program.new_number(), c.lifetime()
    c.record.write(call, number, c.table.expiry(call, ttl_us), lambda value: value is None)
    value = c.value_of(number)
    try:
        c.run(call, c.open().put, c.key[0], value, if_absent=True, **lifetime, **c.where)
    except kvorum.Conflict as conflict:
        if not c.check_found(call, conflict.found, is_single=True):
            raise Mismatch(f"false conflict: {c.key} has no value") from None


@step(NATIVE, weight=1.5)
def delete(c):
    delete_record(c, **write_options(c))


def _touch_atomic(c, call, ttl_us, condition=lambda value: True, **options):
    expiry, results = c.table.expiry(call, ttl_us), []

    def apply(state):
        if results and (results[0] is None) != (state.value is None):
            return None
        if state.value is None:
            return state
        return State(state.value, expiry()) if condition(state.value) else None

    c.record.add(call, f"touch for {ttl_us}", apply)
    results.append(c.run(call, c.open().touch, c.key[0], **options, **c.where))
    c.record.verify()


@contextmanager
def touching(c):
    """Choose the lifetime of a touch, and check that it is refused exactly if it has none."""
    ttl_us, options = c.lifetime()
    if not ttl_us and c.choose("forever", (False, True)):
        ttl_us, options = NEVER, {"ttl_seconds": kvorum.FOREVER}
    period, refusal = Call(c.now), None
    try:
        yield ttl_us, options
    except kvorum.BadRequest as error:
        refusal = error
    c.end(period, None)
    lifetimes = {ttl_us} if ttl_us else c.table.default_ttls(period)
    if refusal is not None and 0 not in lifetimes:
        raise refusal
    if refusal is None and lifetimes == {0}:
        raise Mismatch("not refused: neither a touch nor its table has a time to live")


@step(VALUES)
def touch(c):
    before = c.branch("before", ("any", "expiring", "missing"), 0.6)
    if before == "expiring":
        write_value(afterwards(c), HOUR * SECOND, ttl_seconds=HOUR)
    elif before == "missing":
        delete_record(afterwards(c))
    with touching(c) as (ttl_us, options):
        (_touch_atomic if c.is_atomic else _touch)(c, c.begin(), ttl_us, **options)


def _touch(c, call, ttl_us, **options):
    finish = c.record.touch(call, c.table.expiry(call, ttl_us))
    try:
        stored = c.run(call, c.open().touch, c.key[0], **options, **write_options(c), **c.where)
    except kvorum.TooManySiblings:
        if len(c.record.register.candidates(call)) < 2:
            raise
        return
    if stored is None:
        call.outcome = Outcome.REFUSED
        c.record.check(call, frozenset())
    else:
        finish()


@step(("atomic",), weight=2)
def add(c):
    if not c.encoding.is_decimal:
        return set_value(c)
    if c.branch("missing", (False, True), 0.8):
        delete_record(afterwards(c))
    amount = c.choose("amount", (c.random.randint(2, 9_999), -c.random.randint(1, 999), 0, None))
    # The default amount is 1.
    arguments, amount = ((), 1) if amount is None else ((amount,), amount)
    bounds, totals = _bounds(c, amount), []
    call, (ttl_us, lifetime) = c.begin(), c.lifetime()
    c.table.may_have_lifetimes |= ttl_us > 0
    c.table.sums.add(c.key)

    def is_allowed(total):
        return bounds.get("at_least", -NEVER) <= total <= bounds.get("at_most", NEVER)

    def apply(state):
        total = (state.value or 0) + amount
        if not is_allowed(total) or totals not in ([], [total]):
            return None
        old = None if state.value is None else state.expiry
        return State(total, c.table.expiry_after_add(call, old, ttl_us))

    c.record.add(call, f"add {amount} with {bounds}", apply)
    try:
        stored = c.run(call, c.open().add, c.key[0], *arguments, **bounds, **lifetime, **c.where)
    except kvorum.Conflict as conflict:
        total = sum(c.check_found(call, conflict.found, is_single=True)) + amount
        if is_allowed(total):
            raise Mismatch(f"false conflict: the sum {total} is within {bounds}") from None
    else:
        totals.append(c.encoding.number_of(stored.value))
        c.record.verify()


def _bounds(c, amount):
    """Choose bounds that the sum reaches exactly or misses by one, unless a write intervenes."""
    offsets = c.choose("bounds", BOUND_OFFSETS, 0.4)
    total = sum(c.numbers(read_record(c).values)) + amount if offsets else 0
    return {name: total + offset for name, offset in offsets.items()}


@step(VALUES, weight=4)
def update(c):
    keeps_ttl = c.branch("keeps its lifetime", (None, True, False), 0.4)
    if c.choose("expiring", (False, True), 0.8):
        write_value(afterwards(c), HOUR * SECOND, ttl_seconds=HOUR)
    deletes = c.choose("deletes", (False, False, False, False, False, True), 0.4)
    call, (ttl_us, options) = c.begin(), value_options(c, has_retry=False)
    if "w" in options:
        options["r"] = options["w"]
    if keeps_ttl is not None:
        options["keep_ttl"] = keeps_ttl
    model = _AtomicUpdate if c.is_atomic else _Update
    attempts = model(c, call, ttl_us, keeps_ttl)

    def merge(values):
        number = attempts.merge(c.numbers(values), deletes)
        return kvorum.DELETE if number is None else c.value_of(number, options)

    try:
        stored = c.run(call, c.open().update, c.key[0], merge, **options, **c.where)
    except kvorum.Conflict:
        if c.table.resolution == "siblings":
            raise
        return
    if c.is_atomic:
        c.record.verify()
    if not deletes and c.encoding.number_of(stored.value) not in attempts.results:
        raise Mismatch(f"wrong value: update() has returned {stored.value!r}")


@step(("atomic", "lww"), weight=0.5)
def update_against_a_rival(c):
    """Let another write come first in the first attempts of an update."""
    limit, rivals = c.choose("attempts and rivals", ((1, 0), (1, 1), (2, 1), (2, 2), (None, 6)))
    call, merges, reads = c.begin(), [], []
    attempts = (_AtomicUpdate if c.is_atomic else _Update)(c, call, 0, None)
    options = {"attempts": limit} if limit else {}

    def merge(values):
        reads.append(c.numbers(values))
        merges.append(attempts.merge(reads[-1], deletes=False))
        if len(merges) <= rivals:
            write_value(afterwards(c))
        return c.value_of(merges[-1])

    try:
        c.run(call, c.open().update, c.key[0], merge, **options, **c.where)
    except kvorum.Conflict:
        is_early = len(merges) < limit if limit else c.now - call.began < c.program.timeout_us
        if is_early and call.is_healthy:
            raise Mismatch(f"false conflict: update() gave up after {len(merges)} merges") from None
    else:
        # A key that was read as missing can be missing again, if another step deletes the rival's
        # value. The search for an order of the calls judges that case.
        is_exclusive = c.is_atomic or (call.is_healthy and c.table.has_quorum)
        if len(merges) <= rivals and reads[-1] and is_exclusive:
            raise Mismatch("not refused: update() has overwritten a write that it had not read")
        if c.is_atomic:
            c.record.verify()
    if limit and len(merges) > limit:
        raise Mismatch(f"not refused: update(attempts={limit}) has merged {len(merges)} times")


class _AtomicUpdate:
    """Adds an amount. However often ``merge`` runs, at most one of its results is applied."""

    def __init__(self, c, call, ttl_us, keeps_ttl):
        self._c, self._call, self._ttl_us, self._keeps_ttl = c, call, ttl_us, keeps_ttl
        self._amount = c.program.new_number()
        self._results = {}
        self.results = self._results.values()
        c.record.add(call, f"update by {self._amount}", self._apply)

    def merge(self, values, deletes):
        self._c.record.observe(Call(self._call.began, self._c.now), values)
        old = min(values, default=None)
        self._results[old] = None if deletes else (old or 0) + self._amount
        return self._results[old]

    def _apply(self, state):
        if state.value not in self._results:
            return None
        if self._results[state.value] is None:
            return State()
        old = None if state.value is None else state.expiry
        expiry = self._c.table.expiry_after_update(self._call, old, self._ttl_us, self._keeps_ttl)
        return State(self._results[state.value], expiry)


class _Update:
    """Writes a new number, which replaces the values that ``merge`` got."""

    def __init__(self, c, call, ttl_us, keeps_ttl):
        self._c, self._call, self._ttl_us, self._keeps_ttl = c, call, ttl_us, keeps_ttl
        self.results = []

    def merge(self, values, deletes):
        c, read = self._c, Call(self._call.began)
        if self.results and not c.record.register.is_lww:
            raise Mismatch("applied twice: update() has merged again, although nothing conflicts")
        c.record.withdraw(self._call)
        c.end(read, None)
        c.record.check(read, values)
        olds = [one.expiry for one in c.record.register.candidates(read) if one.value in values]

        def expiry():
            old = reduce(Expiry.either, (old() for old in olds)) if olds else None
            return c.table.expiry_after_update(self._call, old, self._ttl_us, self._keeps_ttl)

        self.results = [None if deletes else c.program.new_number()]
        c.record.write(self._call, self.results[0], expiry, values, may_move=True)
        return self.results[0]


@step(NATIVE, weight=0.7)
def wait(c):
    """Wait for a key to differ from a get, or to have a value."""
    state = c.choose("state", ("unchanged", "any", "missing", "changed"), 0.5)
    if state == "missing":
        delete_record(afterwards(c))
    before = read_record(c) if state in ("unchanged", "changed") else None
    if state == "changed":
        delete_record(afterwards(c))
    seconds = c.random.choice((0.1, 2, 6)) if c.program.is_punctual else 1
    call, found = c.read(c.open().wait, c.key[0], before, seconds, **read_options(c), **c.where)
    contents = c.check_found(call, found)
    is_unchanged = not found if before is None else found == before
    if is_unchanged and call.ended < call.began + seconds * SECOND:
        raise Mismatch(f"early return: wait() has returned {contents} before its timeout")
    if not c.program.is_punctual or call.ended <= call.began + NOTICE_US:
        return
    with c.program.excusing(Exemption.STALE_READ.when(not call.is_healthy)):
        if call.ended > call.began + seconds * SECOND + NOTICE_US:
            raise Mismatch(f"late return: wait() has exceeded its timeout of {seconds} seconds")
        # Shortly before the call returned, the key must still have been in the state that it left.
        earlier = Call(call.began)
        c.end(earlier, None)
        earlier.began = call.ended - NOTICE_US
        c.record.check(earlier, c.record.empty if before is None else c.contents_of(before))
