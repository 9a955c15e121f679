"""The ``_many`` calls, and writes that several tasks of one client send together."""

from dataclasses import replace
from functools import partial

import kvorum
from tests.support.api_model.calls import CRDTS, NATIVE, VALUES, elements, keys, step
from tests.support.api_model.model.history import Call, Mismatch
from tests.support.api_model.options import read_options, write_options

# One byte more than a key may have.
LONG_KEY = "k" * 2049


def _named(c, key):
    return key if key[1] or c.chance(0.5) else key[0]


def _run_many(c, items, function, arguments, refused_argument, **options):
    """Run a ``_many`` call, and record its results. ``items`` are pairs of a caller and a call.

    Sometimes the call begins with ``refused_argument``, which must not affect the other items.
    """
    began, failure = c.now, c.choose("failure", ("", "returned", "raised"), 0.7)
    if failure == "raised":
        try:
            function([refused_argument, *arguments], **options)
        except kvorum.BatchFailed as error:
            results = error.results
        except kvorum.KvorumError as error:
            # The error says nothing about the other items, unless the cluster is healthy.
            is_known = isinstance(error, kvorum.TooLarge) and c.program.is_healthy_since(began)
            if is_known and function.__name__ != "get_many":
                raise Mismatch("wrong error: a call that has written items is refused") from error
            for caller, call in items:
                caller.end(call, None if is_known else kvorum.KvorumError())
            if not isinstance(error, kvorum.TooLarge):
                raise
            return []
        else:
            raise Mismatch("not refused: a key is too long")
    else:
        results = function(
            [refused_argument] * bool(failure) + arguments, return_exceptions=True, **options
        )
    refusals = [results.pop(0)] if failure else []
    for (caller, call), result in zip(items, results, strict=True):
        caller.end(call, result, options)
    if any(not isinstance(one, kvorum.KvorumError) for one in refusals):
        raise Mismatch("not refused: a key is too long")
    _raise_first([one for one in refusals if not isinstance(one, kvorum.TooLarge)])
    return results


def _raise_first(results):
    for result in results:
        if isinstance(result, kvorum.KvorumError):
            raise result


@step(NATIVE, weight=1.5)
def get_many(c):
    items = [(c.at(key), Call(c.now)) for key in dict.fromkeys([*c.some_keys(), c.key])]
    names, options = [_named(c, caller.key) for caller, _ in items], read_options(c)
    own = [caller.key for caller, _ in items].index(c.key)
    if (after := keys.last_write(c, items[own][1])) is not None:
        options["after"] = {names[own]: after}
    results = _run_many(c, items, c.open().get_many, names, LONG_KEY, **options)
    for (caller, call), found in zip(items, results, strict=False):
        if not isinstance(found, kvorum.KvorumError):
            caller.check_found(call, found, is_single=True)
    _raise_first(results)


def _items(c):
    """Choose the items of a bulk write, as callers. Keys can repeat."""
    chosen = [*c.random.choices(c.program.keys, k=c.random.randint(0, 5)), c.key]
    callers = {key: replace(c, key=key, sent_before=[]) for key in chosen}
    return [(callers[key], callers[key].begin()) for key in chosen]


@step(VALUES, weight=3)
def write_many(c):
    form = c.branch("form", ("set_many", "put_many", "blind"))
    is_blind = form == "blind"
    items, (ttl_us, options), pairs = _items(c), keys.value_options(c), []
    context = {"context": ()} if is_blind and not c.is_atomic else {}
    for caller, call in items:
        number = c.program.new_number()
        caller.record.write(call, number, c.table.expiry(call, ttl_us), **context)
        pair = _named(c, caller.key), caller.value_of(number, options)
        pairs.append((*pair, None) if is_blind else pair)
    function = c.open().set_many if form == "set_many" else c.open().put_many
    _raise_first(_run_many(c, items, function, pairs, (LONG_KEY, pairs[0][1]), **options))


@step(NATIVE, weight=0.5)
def delete_many(c):
    items = _items(c)
    for caller, call in items:
        caller.record.delete(call)
    names = [_named(c, caller.key) for caller, _ in items]
    _raise_first(_run_many(c, items, c.open().delete_many, names, LONG_KEY, **write_options(c)))


@step(NATIVE, weight=0.1, needs_records=False)
def call_with_no_keys(c):
    table = c.open()
    calls = [table.get_many, table.set_many, table.put_many, table.delete_many]
    for call in [*calls, *([c.open_elements().get_many] if c.table.resolution in CRDTS else [])]:
        if call([]) != []:
            raise Mismatch(f"wrong result: {call.__name__} has results for no keys")


@step(NATIVE, weight=2)
def send_together(c):
    """Write one record from several tasks of the asyncio client, as ``asyncio.gather`` does."""
    c = replace(c, client=c.client.asyncio, cases=None)
    if c.table.resolution in CRDTS:
        writes = (elements.add_to_counter if c.table.resolution == "counter" else elements.change,)
    else:
        writes = (keys.set_value, keys.put)
    delete = elements.clear if c.table.resolution == "set" else keys.delete
    chosen = c.random.choices((*writes, *writes, delete), k=c.random.randint(2, 4))
    c.program.together([partial(write, c) for write in chosen])
