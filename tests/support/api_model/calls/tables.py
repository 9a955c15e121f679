"""Creating, changing, listing and dropping tables."""

from contextlib import suppress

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
    table = c.table
    try:
        call, description = c.read(c.client.create_table, table.name, **settings_of(table))
    except kvorum.BadRequest:
        if not table.has_changed_settings:
            raise
        return
    table.creation = table.creation or call
    _check_description(c, call, description)


def _check_description(c, call, description):
    table, options = c.table, description.options
    table.ids.add(description.table_id)
    if len(table.ids) > 1:
        raise Mismatch(f"two tables: the name {table.name} has {len(table.ids)} ids")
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
    if not named and call.sees(c.table.creation):
        raise Mismatch(f"wrong listing: the table {c.table.name} is missing")
    for description in named:
        _check_description(c, call, description)


@step(NATIVE, weight=0.2)
def drop_table(c):
    def drop():
        c.client.drop_table(c.table.name)

    def drop_if_present():
        if any(description.name == c.table.name for description in c.client.tables()):
            drop()

    drop_and_replace(c, drop, drop_if_present)


def drop_and_replace(c, drop, drop_if_present):
    """Drop a table while other steps use it. The next step creates it again, and finds it empty."""
    program, table = c.program, c.table
    table.is_dropped = table.is_reserved = True
    is_alone = len(table.steps) == 1
    try:
        program.insist(drop)
    except kvorum.UnknownTable as error:
        if not program.excuse_after_fault(Exemption.FAILED_REQUEST, table.creation.began):
            program.fail(f"unexpected error: {error!r} from a drop")
    if not is_alone or not program.is_healthy_since(table.creation.began):
        # A creation that was under way may have created the table again.
        program.wait_until(lambda: len(table.steps) == 1)
        program.wait_until_healthy()
        with suppress(kvorum.UnknownTable):
            program.insist(drop_if_present)
        program.wait_until_healthy()
    program.replace_table(table)


@step(NATIVE, weight=0.1)
def use_missing_table(c):
    with c.expecting(kvorum.UnknownTable, "a get in a table that was never created"):
        c.open(f"{c.table.name}-missing").get(c.key[0])
