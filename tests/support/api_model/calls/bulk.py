"""The ``_many`` calls, and writes that several tasks of one client send together."""

from dataclasses import replace
from functools import partial

import kvorum
from tests.support.api_model.calls import CRDTS, NATIVE, VALUES, elements, keys, step
from tests.support.api_model.model.history import Call


def _named(c, key):
    return key if key[1] or c.chance(0.5) else key[0]


def _raise_first(results):
    for result in results:
        if isinstance(result, kvorum.KvorumError):
            raise result


@step(NATIVE, weight=1.5)
def get_many(c):
    wanted, began = c.some_keys(), c.now
    results = c.open().get_many([_named(c, key) for key in wanted], return_exceptions=True)
    for key, found in zip(wanted, results, strict=True):
        c.end(call := Call(began), found)
        if not isinstance(found, kvorum.KvorumError):
            c.at(key).check_found(call, found, is_single=True)
    _raise_first(results)


def _items(c):
    """Choose the items of a bulk write, as callers. Keys can repeat."""
    chosen = c.random.choices(c.program.keys, k=c.random.randint(1, 6))
    callers = {key: replace(c, key=key, sent_before=[]) for key in chosen}
    return [(callers[key], callers[key].begin()) for key in chosen]


def _send(items, function, arguments, **options):
    results = function(arguments, return_exceptions=True, **options)
    for (caller, call), result in zip(items, results, strict=True):
        caller.end(call, result)
    _raise_first(results)


@step(VALUES, weight=3)
def write_many(c):
    items, (ttl_us, lifetime), pairs = _items(c), c.lifetime(), []
    is_blind = c.chance(0.5)
    context = {"context": ()} if is_blind and not c.is_atomic else {}
    for caller, call in items:
        number = c.program.new_number()
        caller.record.write(call, number, c.table.expiry(call, ttl_us), **context)
        pairs.append((_named(c, caller.key), c.encoding.value_of(number)))
    _send(items, c.open().put_many if is_blind else c.open().set_many, pairs, **lifetime)


@step(NATIVE, weight=0.5)
def delete_many(c):
    items = _items(c)
    for caller, call in items:
        caller.record.delete(call)
    _send(items, c.open().delete_many, [_named(c, caller.key) for caller, _ in items])


@step(NATIVE, weight=2)
def send_together(c):
    """Write one record from several tasks of the asyncio client, as ``asyncio.gather`` does."""
    c = replace(c, client=c.client.asyncio)
    if c.table.resolution in CRDTS:
        writes = (elements.add_to_counter if c.table.resolution == "counter" else elements.change,)
    else:
        writes = (keys.set_value, keys.put)
    delete = elements.clear if c.table.resolution == "set" else keys.delete
    chosen = c.random.choices((*writes, *writes, delete), k=c.random.randint(2, 4))
    c.program.together([partial(write, c) for write in chosen])
