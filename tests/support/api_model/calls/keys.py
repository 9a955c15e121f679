"""Reads and writes of single values."""

from functools import reduce

import kvorum
from tests.support.api_model.caller import Read
from tests.support.api_model.calls import NATIVE, VALUES, step
from tests.support.api_model.model.atomic import State
from tests.support.api_model.model.history import (
    NEVER,
    SECOND,
    Call,
    Expiry,
    Mismatch,
    Outcome,
)

# A waiting call must notice a write within this time. Through a node that is not an owner, it polls
# once a second.
NOTICE_US = 3 * SECOND // 2


@step(NATIVE, weight=4)
def get(c):
    call, options = Call(c.now), c.where
    if c.table.stored[c.key] and c.chance(0.3):
        write, stored = c.table.stored[c.key][-1]
        call.after.append(write)
        options["after"] = c.random.choice((stored.context, stored.context_text))
    found = c.run(call, c.open().get, c.key[0], **options)
    values = c.check_found(call, found, is_single=True)
    c.table.reads[c.key] = Read(call, values, c.random.choice((found.context, found.context_text)))
    return found


@step(VALUES)
def like_a_dict(c):
    """``table[key]``, ``key in table``, assignment and ``del``."""
    c, table = c.at((c.key[0], "")), c.open()
    key, call = c.key[0], c.begin()
    action = c.random.randrange(4)
    if action == 0:
        number = c.program.new_number()
        c.record.write(call, number, c.table.expiry(call, 0))
        c.run(call, table.__setitem__, key, c.encoding.value_of(number))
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


def _write_options(c):
    options = c.where
    if not c.is_atomic and c.chance(0.2):
        options |= c.random.choice(
            ({"w": c.program.n}, {"durability": "quorum"}, {"sloppy": False}, {"retry": False})
        )
    return options


@step(VALUES, weight=4)
def set_value(c):
    call, number, (ttl_us, lifetime) = c.begin(), c.program.new_number(), c.lifetime()
    c.record.write(call, number, c.table.expiry(call, ttl_us))
    value = c.encoding.value_of(number)
    c.run(call, c.open().set, c.key[0], value, **lifetime, **_write_options(c))


@step(VALUES, weight=2)
def put(c):
    """A put without a context, which replaces nothing in a table with siblings."""
    call, number, (ttl_us, lifetime) = c.begin(), c.program.new_number(), c.lifetime()
    blind = {} if c.is_atomic else {"context": ()}
    c.record.write(call, number, c.table.expiry(call, ttl_us), **blind)
    c.run(call, c.open().put, c.key[0], c.encoding.value_of(number), **lifetime, **c.where)


@step(VALUES, weight=2)
def write_with_context(c):
    """A put or delete with the context of a get, which may be old and of another client."""
    if c.key not in c.table.reads or c.chance(0.5):
        get(c)
    read, call, (ttl_us, lifetime) = c.table.reads[c.key], c.begin(), c.lifetime()
    number = None if c.chance(0.3) else c.program.new_number()
    expiry, options = c.table.expiry(call, ttl_us), c.where | {"context": read.context}
    if c.is_atomic:
        c.record.write(call, number, expiry, lambda value: read.values == {value} - {None})
    else:
        c.record.write(call, number, expiry, read.values)
    try:
        if number is None:
            c.run(call, c.open().delete, c.key[0], **options)
        else:
            c.run(call, c.open().put, c.key[0], c.encoding.value_of(number), **options | lifetime)
    except kvorum.Conflict as conflict:
        if not c.is_atomic:
            raise
        values = c.check_found(call, conflict.found, is_single=True)
        if values == read.values and not c.record.may_have_changed(read.call.began):
            raise Mismatch(f"false conflict: {c.key} has not changed since it was read") from None


@step(("atomic",))
def put_if_absent(c):
    call, number, (ttl_us, lifetime) = c.begin(), c.program.new_number(), c.lifetime()
    c.record.write(call, number, c.table.expiry(call, ttl_us), lambda value: value is None)
    value = c.encoding.value_of(number)
    try:
        c.run(call, c.open().put, c.key[0], value, if_absent=True, **lifetime, **c.where)
    except kvorum.Conflict as conflict:
        if not c.check_found(call, conflict.found, is_single=True):
            raise Mismatch(f"false conflict: {c.key} has no value") from None


@step(NATIVE, weight=1.5)
def delete(c):
    call = c.begin()
    c.record.delete(call)
    c.run(call, c.open().delete, c.key[0], **_write_options(c))


@step(VALUES)
def touch(c):
    call, (ttl_us, lifetime) = c.begin(), c.lifetime()
    expiry, results = c.table.expiry(call, ttl_us), []
    if c.is_atomic:

        def apply(state):
            if results and (results[0] is None) != (state.value is None):
                return None
            return state if state.value is None else State(state.value, expiry())

        c.record.add(call, f"touch for {ttl_us}", apply)
        results.append(c.run(call, c.open().touch, c.key[0], **lifetime, **c.where))
        c.record.verify()
        return
    finish = c.record.touch(call, expiry)
    try:
        stored = c.run(call, c.open().touch, c.key[0], **lifetime, **c.where)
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
    call, amount, (ttl_us, lifetime) = c.begin(), c.random.randint(-999, 9_999), c.lifetime()
    c.table.may_have_lifetimes |= ttl_us > 0
    least = c.program.new_number() // 2 if c.chance(0.3) else -NEVER
    bounds, totals = {"at_least": least} if least > -NEVER else {}, []

    def apply(state):
        total = (state.value or 0) + amount
        if total < least or totals not in ([], [total]):
            return None
        old = None if state.value is None else state.expiry
        return State(total, c.table.expiry_after_add(call, old, ttl_us))

    c.record.add(call, f"add {amount}", apply)
    try:
        stored = c.run(call, c.open().add, c.key[0], amount, **bounds, **lifetime, **c.where)
    except kvorum.Conflict as conflict:
        if sum(c.check_found(call, conflict.found, is_single=True)) + amount >= least:
            raise Mismatch(f"false conflict: the sum is not below {least}") from None
    else:
        totals.append(c.encoding.number_of(stored.value))
        c.record.verify()


@step(VALUES, weight=4)
def update(c):
    call, (ttl_us, options) = c.begin(), c.lifetime()
    keeps_ttl, deletes = c.chance(0.3), c.chance(0.1)
    if keeps_ttl:
        options["keep_ttl"] = True
    model = _AtomicUpdate if c.is_atomic else _Update
    attempts = model(c, call, ttl_us, keeps_ttl)

    def merge(values):
        number = attempts.merge(c.numbers(values), deletes)
        return None if number is None else c.encoding.value_of(number)

    try:
        stored = c.run(call, c.open().update, c.key[0], merge, **options, **c.where)
    except kvorum.Conflict:
        if not c.is_atomic:
            raise
        return
    if c.is_atomic:
        c.record.verify()
    if not deletes and c.encoding.number_of(stored.value) not in attempts.results:
        raise Mismatch(f"wrong value: update() has returned {stored.value!r}")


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
        old = state.expiry if self._keeps_ttl and state.value is not None else None
        expiry = self._c.table.kept_expiry(self._call, old, self._ttl_us)
        return State(self._results[state.value], expiry)


class _Update:
    """Writes a new number, which replaces the values that ``merge`` got."""

    def __init__(self, c, call, ttl_us, keeps_ttl):
        self._c, self._call, self._ttl_us, self._keeps_ttl = c, call, ttl_us, keeps_ttl
        self.results = []

    def merge(self, values, deletes):
        c, read = self._c, Call(self._call.began)
        if self.results:
            raise Mismatch("applied twice: update() has merged again, although nothing conflicts")
        c.end(read, None)
        c.record.check(read, values)
        olds = [one.expiry for one in c.record.register.candidates(read) if one.value in values]

        def expiry():
            old = reduce(Expiry.either, (old() for old in olds)) if olds else None
            return c.table.kept_expiry(self._call, old if self._keeps_ttl else None, self._ttl_us)

        self.results.append(None if deletes else c.program.new_number())
        c.record.write(self._call, self.results[0], expiry, values, may_move=True)
        return self.results[0]


@step(NATIVE, weight=0.7)
def wait(c):
    """Wait for a key to differ from a get, or to have a value."""
    before = get(c) if c.chance(0.7) else None
    seconds = c.random.choice((0.1, 2, 6))
    call, found = c.read(c.open().wait, c.key[0], before, seconds, **c.where)
    contents = c.check_found(call, found)
    is_unchanged = not found if before is None else found == before
    if is_unchanged and call.ended < call.began + seconds * SECOND:
        raise Mismatch(f"early return: wait() has returned {contents} before its timeout")
    if call.is_healthy and call.ended > call.began + NOTICE_US:
        # Shortly before the call returned, the key must still have been in the state that it left.
        earlier = Call(call.began)
        c.end(earlier, None)
        earlier.began = call.ended - NOTICE_US
        c.record.check(earlier, c.record.empty if before is None else c.contents_of(before))
