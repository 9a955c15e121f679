"""Creating, changing, listing and dropping tables."""

from contextlib import suppress
from dataclasses import replace
from functools import partial

import kvorum
from kvorum.simulator.exemptions import Exemption
from tests.support.api_model.caller import TTLS_SECONDS
from tests.support.api_model.calls import ELEMENTS, NATIVE, VALUES, step
from tests.support.api_model.model.history import SECOND, Call, Mismatch


def settings_of(table):
    plan, settings = table.plan, {"resolution": table.resolution}
    if table.resolution != "atomic":
        settings |= {"r": plan.r, "w": plan.w, "sloppy": plan.sloppy}
        settings["durability"] = plan.durability.name.lower()
    if plan.sloppy_reads:
        settings["sloppy_reads"] = True
    if plan.ttl_seconds:
        settings["ttl_seconds"] = plan.ttl_seconds
    return settings


@step(NATIVE, weight=0.5)
def create_table(c):
    """Programs do this at every start, so it also precedes any step on a missing table."""
    table, call = c.table, Call(c.now)
    table.drop.creations.append(call)
    try:
        description = c.run(call, c.client.create_table, table.name, **settings_of(table))
    except kvorum.BadRequest:
        if not table.has_changed_settings:
            raise
        return
    table.creation = table.creation or call
    _check_description(c, call, description)


def check_id(c, table_id):
    """Check that a name has only one id, unless the table was created again during its drop."""
    table = c.table
    table.ids.add(table_id)
    if len(table.ids) > 1 + len(table.drop.later_creations):
        raise Mismatch(f"two tables: the name {table.name} has the ids {table.ids}")


def _check_description(c, call, description):
    table, options = c.table, description.options
    check_id(c, description.table_id)
    ttl_us = round((options.get("ttl_seconds") or 0) * SECOND)
    if options["resolution"] != table.resolution or ttl_us not in table.default_ttls(call):
        raise Mismatch(f"wrong settings: {table.name} has {options}")


@step((*VALUES, *ELEMENTS), weight=0.4)
def set_table(c):
    call, seconds = Call(c.now), c.random.choice((0, *TTLS_SECONDS))
    c.table.set_default_ttl(call, seconds * SECOND)
    _check_description(c, call, c.run(call, c.client.set_table, c.table.name, ttl_seconds=seconds))


@step(NATIVE, weight=0.3)
def list_tables(c):
    call, descriptions = c.read(c.client.tables)
    named = [one for one in descriptions if one.name == c.table.name]
    if not named and call.sees(c.table.creation) and call.ended < c.table.drop.began:
        raise Mismatch(f"wrong listing: the table {c.table.name} is missing")
    if named and c.table.drop.precedes(call):
        raise Mismatch(f"wrong listing: the dropped table {c.table.name} is listed")
    for description in named:
        _check_description(c, call, description)


@step(NATIVE, weight=0.2)
def drop_table(c):
    def drop():
        c.client.drop_table(c.table.name)

    def drop_if_present():
        if any(description.name == c.table.name for description in c.client.tables()):
            drop()

    drop_and_replace(c, drop, drop_if_present, lambda c: c.open().get(c.key[0]))


def drop_and_replace(c, drop, drop_if_present, read):
    """Drop a table while other steps use it. The next step creates it again, and finds it empty.

    ``read`` is a function of a caller, which must raise ``UnknownTable`` after the drop.
    """
    program, table = c.program, c.table
    table.is_reserved = True
    is_alone = len(table.steps) == 1

    def attempt():
        table.drop.attempts.append(call := Call(c.now, exemptions=program.faults.exemptions))
        c.run(call, drop)

    try:
        program.insist(attempt)
    except kvorum.UnknownTable as error:
        if not program.excuse_after_fault(Exemption.FAILED_REQUEST, table.creation.began):
            program.fail(f"unexpected error: {error!r} from a drop")
    program.together(
        [partial(_check_gone, replace(c, client=one), read) for one in program.clients]
    )
    if not is_alone or not program.is_healthy_since(table.creation.began):
        # A creation that was under way may have created the table again.
        program.wait_until(lambda: len(table.steps) == 1)
        program.wait_until_healthy()
        with suppress(kvorum.UnknownTable):
            program.insist(drop_if_present)
        program.wait_until_healthy()
    program.replace_table(table)


def _check_gone(c, read):
    call = Call(c.now)
    if c.table.drop.precedes(call):
        with suppress(kvorum.UnknownTable):
            result = c.program.insist(partial(read, c))
            # A creation can have begun during the read.
            if c.table.drop.precedes(call):
                raise Mismatch(f"not refused: a read of a dropped table has returned {result!r}")


@step(NATIVE, weight=0.1)
def use_missing_table(c):
    with c.expecting(kvorum.UnknownTable, "a get in a table that was never created"):
        c.open(f"{c.table.name}-missing").get(c.key[0])
