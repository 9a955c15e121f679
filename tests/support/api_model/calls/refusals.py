"""Options just outside their range. The call must be refused, and must write nothing.

The model is not told about these writes, so a later read shows if one was applied. A refusal also
shows that an option reaches the node where the option's effect would need a fault to be seen.
"""

import kvorum
from tests.support.api_model.calls import CRDTS, ELEMENTS, NATIVE, VALUES, step
from tests.support.api_model.calls.keys import read_record
from tests.support.api_model.calls.sequences import write_record


def _reads(c):
    table, key = c.open(), c.key[0]
    return {
        "get": lambda **options: table.get(key, **options),
        "get_many": lambda **options: table.get_many([key], **options),
        "wait": lambda **options: table.wait(key, None, 1, **options),
        "keys": lambda **options: list(table.keys(**options)),
        "items": lambda **options: list(table.items(**options)),
        "records": lambda **options: list(table.records(**options)),
        "range": lambda **options: list(table.range(key, **options)),
        "update": lambda **options: table.update(
            key, lambda _: kvorum.DELETE, **options, **c.where
        ),
    }


def _writes(c):
    table, key, value = c.open(), c.key[0], c.encoding.value_of(c.program.new_number())
    return {
        "set": lambda **options: table.set(key, value, **options, **c.where),
        "put": lambda **options: table.put(key, value, **options, **c.where),
        "update": lambda **options: table.update(key, lambda _: value, **options, **c.where),
        "touch": lambda **options: table.touch(key, **{"ttl_seconds": 60} | options, **c.where),
        "set_many": lambda **options: table.set_many([(c.key, value)], **options),
        "put_many": lambda **options: table.put_many([(c.key, value)], **options),
        "delete": lambda **options: table.delete(key, **options, **c.where),
        "delete_many": lambda **options: table.delete_many([c.key], **options),
    }


def _expect_refusal(c, calls, options, error_class=kvorum.BadRequest):
    for name, call in calls.items():
        with c.expecting(error_class, f"{name} with {options}"):
            call(**options)


@step(VALUES, weight=0.1)
def read_with_bad_option(c):
    cases = ({"r": c.program.above_n}, {"r": 0}, {"sloppy": "no"})
    _expect_refusal(c, _reads(c), c.choose("option", cases))


@step(VALUES, weight=0.1)
def write_with_bad_option(c):
    cases = [{"w": c.program.above_n}, {"w": 0}, {"durability": "some"}, {"ttl_seconds": 0}]
    if c.is_atomic:
        cases += [{"w": 1}, {"durability": "all"}, {"sloppy": True}]
    options, calls = c.choose("option", cases), _writes(c)
    if "ttl_seconds" in options:
        del calls["delete"], calls["delete_many"]
    _expect_refusal(c, calls, options)


@step(VALUES, weight=0.1)
def update_without_a_result(c):
    with c.expecting(kvorum.BadRequest, "an update whose function returns None"):
        c.open().update(c.key[0], lambda values: None, **c.where)


@step(NATIVE, weight=0.1)
def use_context_of_another_key(c):
    table, key = c.open(), c.key[0]
    other = c.at(("a", "") if key != "a" else ("12", ""))
    write_record(other)
    # A read that has missed the write has an empty context, which fits every key.
    if not (context := read_record(other).context_text):
        return
    calls = {
        "get": lambda: table.get(key, after=context, **c.where),
        "get_many": lambda: table.get_many([c.key], after={c.key: context}),
    }
    if c.table.resolution in CRDTS:
        elements = c.open_elements()
        calls["read"] = lambda: elements[c.key].read(after=context)
        calls["read_many"] = lambda: elements.get_many([c.key], after={c.key: context})
    else:
        calls["put"] = lambda: _writes(c)["put"](context=context)
        calls["delete"] = lambda: _writes(c)["delete"](context=context)
    _expect_refusal(c, calls, {}, kvorum.BadContext)


@step(ELEMENTS, weight=0.1)
def extend_without_elements(c):
    with c.expecting(kvorum.BadRequest, "extend_only without an element"):
        c.open_elements()[c.key].change(ttl_seconds=1, extend_only=True)
