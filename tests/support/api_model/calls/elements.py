"""Sets, maps and counters."""

import kvorum
from tests.support.api_model.caller import FIELD_PREFIX
from tests.support.api_model.calls import CRDTS, ELEMENTS, step
from tests.support.api_model.model.history import Call, Mismatch
from tests.support.api_model.model.records import NAMES


def _open(c):
    return c.open_elements()[c.key if c.key[1] else c.key[0]]


def _names(c, most):
    return c.random.sample(NAMES, c.random.randint(0, most))


def python_form(c, written, removed=()):
    """Return the arguments of ``change``."""
    value_of = c.encoding.value_of
    if c.record.is_map:
        fields = {f"{FIELD_PREFIX}{name}": value_of(value) for name, value in written.items()}
        return fields, [f"{FIELD_PREFIX}{name}" for name in removed]
    return [value_of(name) for name in written], [value_of(name) for name in removed]


def new_elements(c, names):
    return {name: c.program.new_number() if c.record.is_map else name for name in names}


def _run_change(c, written, removed, function, ttl_us=0, **rule):
    c.program.note(f"writes {written} and removes {removed}, for {ttl_us} us, {rule}")
    call = c.begin()
    finish = c.record.change(call, written, removed, c.table.element_rule(call, ttl_us, **rule))
    try:
        return c.run(call, function)
    finally:
        finish()


@step(CRDTS, weight=4)
def read(c):
    call, options = Call(c.now), {}
    if c.table.stored[c.key] and c.chance(0.3):
        write, stored = c.table.stored[c.key][-1]
        call.after.append(write)
        options["after"] = stored.context_text
    c.record.check(call, c.contents(c.run(call, _open(c).read, **options)))


@step(ELEMENTS, weight=8)
def change(c):
    written = new_elements(c, _names(c, 3))
    removed = [name for name in _names(c, 2) if name not in written]
    ttl_us, options = c.lifetime()
    if not (written or removed or ttl_us):
        if _open(c).change() is not None:
            raise Mismatch("wrong result: an empty change has returned a result")
        return
    extend_only = bool(ttl_us and written) and c.chance(0.3)
    if extend_only:
        options["extend_only"] = True
    arguments = python_form(c, written, removed)

    def function():
        return _open(c).change(*arguments, **options)

    _run_change(c, written, removed, function, ttl_us, extend_only=extend_only)


@step(ELEMENTS)
def touch_elements(c):
    ttl_us, lifetime = c.lifetime()

    def function():
        return c.open().touch(c.key[0], **lifetime, **c.where)

    _run_change(c, {}, (), function, ttl_us, is_touch=True)


@step(("set",), weight=4)
def like_a_set(c):
    tags, name = _open(c), c.random.choice(NAMES)
    element = c.encoding.value_of(name)
    action = c.random.randrange(5)
    if action == 0:
        _run_change(c, {name: name}, (), lambda: tags.add(element))
    elif action == 1:
        _run_change(c, {name: name}, (), lambda: tags.__ior__([element]))
    elif action == 2:
        _run_change(c, {}, [name], lambda: tags.discard(element))
    else:
        # The object reads its contents once, and answers further questions from its cache.
        call, size = c.read(len, tags)
        c.record.check(call, contents := c.contents(list(tags)))
        is_member = (tuple(element) if isinstance(element, list) else element) in tags
        if size != len(contents) or is_member != (name in contents):
            raise Mismatch(f"wrong element: len() and `in` contradict {contents}")
        if action == 4 and is_member:
            member = next(one for one in tags if c.encoding.number_of(one) == name)
            _run_change(c, {}, [name], lambda: tags.remove(member))


@step(("map",), weight=4)
def like_a_map(c):
    cart, name = _open(c), c.random.choice(NAMES)
    written = new_elements(c, [name])
    fields, (field,) = python_form(c, written, [name])
    action = c.random.randrange(5)
    if action == 0:
        _run_change(c, written, (), lambda: cart.__setitem__(field, fields[field]))
    elif action == 1:
        _run_change(c, written, (), lambda: cart.update(fields))
    elif action == 2:
        _run_change(c, {}, [name], lambda: cart.__delitem__(field))
    else:
        call, size = c.read(len, cart)
        c.record.check(call, contents := c.contents({one: cart[one] for one in cart}))
        if size != len(contents) or (field in cart) != (name in contents):
            raise Mismatch(f"wrong element: len() and `in` contradict {contents}")
        if action == 4 and name in contents:
            _run_change(c, {}, [name], lambda: cart.pop(field))


@step(CRDTS, weight=0.7)
def clear(c):
    call = c.begin()
    c.record.delete(call)
    c.run(call, _open(c).clear)


@step(("counter",), weight=10)
def add_to_counter(c):
    call, amount = c.begin(), c.random.randint(-999_999, 999_999)
    c.record.add(call, amount)
    c.run(call, _open(c).add, amount)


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
    wanted = c.some_keys()
    call, results = c.read(c.open_elements().get_many, wanted)
    for key, plain in zip(wanted, results, strict=True):
        c.table.records[key].check(call, c.contents(plain))
