"""Sets, maps and counters."""

from dataclasses import replace
from functools import partial

import kvorum
from tests.support.api_model.caller import FIELD_PREFIX
from tests.support.api_model.calls import CRDTS, ELEMENTS, step
from tests.support.api_model.calls.keys import afterwards, last_write, touching
from tests.support.api_model.model.history import SECOND, Call, Mismatch
from tests.support.api_model.model.records import NAMES
from tests.support.api_model.options import write_options


def _open(c):
    return c.open_elements()[c.key if c.key[1] else c.key[0]]


def python_form(c, written, removed=()):
    """Return the arguments of ``change``."""
    value_of = c.encoding.value_of
    if c.record.is_map:
        fields = {f"{FIELD_PREFIX}{name}": value_of(value) for name, value in written.items()}
        return fields, [f"{FIELD_PREFIX}{name}" for name in removed]
    return [value_of(name) for name in written], [value_of(name) for name in removed]


def new_elements(c, names):
    return {name: c.program.new_number() if c.record.is_map else name for name in names}


def _run_change(c, written, removed, function, ttl_us=0, options=None, **rule):
    c.program.note(f"writes {written} and removes {removed}, for {ttl_us} us, {rule}")
    call = c.begin()
    finish = c.record.change(call, written, removed, c.table.element_rule(call, ttl_us, **rule))
    try:
        return c.run(call, function, **options or {})
    finally:
        finish()


def write_elements(c, names):
    written = new_elements(c, names)
    _run_change(c, written, (), lambda: _open(c).change(*python_form(c, written)))


@step(CRDTS, weight=4)
def read(c):
    call = Call(c.now)
    options = {} if (after := last_write(c, call)) is None else {"after": after}
    c.record.check(call, c.contents(c.run(call, _open(c).read, **options)))


@step(ELEMENTS, weight=8)
def change(c):
    writes, removes = c.branch("sizes", ((3, 0), (2, 2), (0, 2), (0, 0)), 0.2)
    names = c.random.sample(NAMES, len(NAMES))
    written = new_elements(c, names[: c.random.randint(min(writes, 1), writes)])
    removed = names[len(written) :][:removes]
    ttl_us, options = c.lifetime()
    if not (written or removed or ttl_us):
        if _open(c).change() is not None:
            raise Mismatch("wrong result: an empty change has returned a result")
        return
    extend_only = bool(ttl_us and written) and c.choose("extend only", (False, True), 0.4)
    if extend_only:
        options["extend_only"] = True
    arguments = python_form(c, written, removed)

    def function():
        return _open(c).change(*arguments, **options)

    _run_change(c, written, removed, function, ttl_us, extend_only=extend_only)


@step(ELEMENTS, weight=0.3)
def outlive_first_lifetime(c):
    """All elements expire together, so a change can extend or shorten the earlier ones' life."""
    first, second = c.branch("seconds", ((1, 3600), (3600, 1)))
    lifetimes = (first, False), (second, c.choose("extend only", (False, True)))
    for name, (seconds, extend_only) in zip(NAMES, lifetimes, strict=False):
        written = new_elements(c, [name])
        function = partial(_open(c).change, *python_form(c, written), ttl_seconds=seconds)
        options = {"extend_only": extend_only}
        _run_change(afterwards(c), written, (), function, seconds * SECOND, options, **options)
    # The lifetime stays when the element that has set it is removed.
    removal = partial(_open(c).change, *python_form(c, {}, [name]))
    _run_change(afterwards(c), {}, [name], removal)
    c.program.sleep(3 * SECOND // 2)
    read(replace(c, cases=None))


@step(ELEMENTS, weight=0.2)
def remove_with_quorum(c):
    """Only HTTP and the command line have quorum options for a change."""
    if not hasattr(c.client, "interface"):
        return
    arguments = python_form(c, {}, NAMES[:2])
    with c.expecting(kvorum.BadRequest, "a removal with w above n"):
        _open(c).change(*arguments, w=c.program.above_n)
    _run_change(c, {}, NAMES[:2], partial(_open(c).change, *arguments), 0, write_options(c))


@step(ELEMENTS)
def touch_elements(c):
    with touching(c) as (ttl_us, lifetime):
        function = partial(c.open().touch, c.key[0], **lifetime, **c.where)
        _run_change(c, {}, (), function, ttl_us, write_options(c), is_touch=True)


@step(("set",), weight=4)
def like_a_set(c):
    tags, name = _open(c), c.random.choice(NAMES)
    element = c.encoding.value_of(name)
    action, names = c.choose("action", range(8)), c.random.sample(NAMES, 3)
    several = [c.encoding.value_of(one) for one in names]
    if action == 0:
        _run_change(c, {name: name}, (), lambda: tags.add(element))
    elif action == 5:
        _run_change(c, {}, names, lambda: tags.discard(*several))
    elif action == 6:
        _run_change(c, new_elements(c, names), (), lambda: tags.add(*several))
    elif action == 7:
        _run_change(c, {}, names, lambda: tags.__isub__(several))
    elif action == 1:
        _run_change(c, {name: name}, (), lambda: tags.__ior__([element]))
    elif action == 2:
        _run_change(c, {}, [name], lambda: tags.discard(element))
    else:
        # Each operation is a read of its own.
        c.record.check_size(*c.read(len, tags))
        call, elements = c.read(list, tags)
        c.record.check(call, c.contents(elements))
        member = tuple(element) if isinstance(element, list) else element
        if action == 4:
            call, is_member = c.read(tags.__contains__, member)
        else:
            call, is_member = c.read(lambda: not tags.isdisjoint([member]))
        c.record.check_element(call, name, [name] if is_member else [])
        if action == 4 and is_member:
            _run_change(c, {}, [name], partial(_remove, tags.remove, tags.discard, member))


def _remove(if_present, in_any_case, element):
    """Remove an element, also if it has disappeared since the last read."""
    try:
        if_present(element)
    except KeyError:
        in_any_case(element)


@step(("map",), weight=4)
def like_a_map(c):
    cart, name = _open(c), c.random.choice(NAMES)
    written = new_elements(c, [name])
    fields, (field,) = python_form(c, written, [name])
    action = c.choose("action", range(6))
    if action == 5:
        _run_change(c, written, (), lambda: cart.update(**fields))
    elif action == 0:
        _run_change(c, written, (), lambda: cart.__setitem__(field, fields[field]))
    elif action == 1:
        _run_change(c, written, (), lambda: cart.update(fields))
    elif action == 2:
        _run_change(c, {}, [name], lambda: cart.__delitem__(field))
    else:
        count = len if action == 4 else lambda cart: sum(1 for _ in cart.values())
        c.record.check_size(*c.read(count, cart))
        call, copy = c.read(dict, cart if action == 4 else cart.items())
        c.record.check(call, c.contents(copy))
        call, value = c.read(cart.get, field, ...)
        values = [] if value is ... else list(c.contents({field: value}).values())
        c.record.check_element(call, name, values)
        if action == 4 and values:
            _run_change(c, {}, [name], partial(_remove, cart.pop, cart.__delitem__, field))


@step(CRDTS, weight=0.7)
def clear(c):
    call = c.begin()
    c.record.delete(call)
    c.run(call, _open(c).clear)


def add_amount(c, *amounts):
    """Add one amount, or else the default amount."""
    call = c.begin()
    c.record.add(call, amounts[0] if amounts else 1)
    c.run(call, _open(c).add, *amounts)


@step(("counter",), weight=10)
def add_to_counter(c):
    amount = c.random.randint(-999_999, 999_999)
    add_amount(c, *c.choose("amount", ([amount], [-abs(amount)], [0], []), 0.8))


@step(("counter",))
def counter_as_int(c):
    c.record.check(*c.read(int, _open(c)))


@step(("counter",), weight=0.3)
def expire_counter(c):
    """Counters do not expire, so a lifetime must be refused."""
    with c.expecting(kvorum.BadRequest, "a touch of a counter"):
        c.open().touch(c.key[0], 5, **c.where)


@step(CRDTS)
def read_many(c):
    wanted, call = list(dict.fromkeys([*c.some_keys(), c.key])), Call(c.now)
    options = {} if (after := last_write(c, call)) is None else {"after": {c.key: after}}
    results = c.run(call, c.open_elements().get_many, wanted, **options)
    for key, plain in zip(wanted, results, strict=True):
        c.table.records[key].check(call, c.contents(plain))
