"""Each setting of a table, given at its creation or later, and the choice of a table by its id."""

from datetime import timedelta

import kvorum
from tests.support.api_model.calls.own_tables import expect, new_name, own_table, undisturbed_step

HOUR = timedelta(hours=1)
# A limit of one request a second must refuse one of this many, however slow the machine is.
REQUESTS_MAX = 200


def _r(c, table):
    expect("the replicas of a read", len(table.get("a").replicas), c.program.n)


def _w(c, table):
    expect("the quorum of a write", table.set("a", 1).w, c.program.n)


def _durability(c, table):
    stored = table.set("a", 1)
    expect("a write is on all its disks", stored.on_disk >= stored.w, True)


def _sloppy_reads(c, table):
    table.set("a", 1)
    expect("a sloppy read while all owners respond", table.get("a").value, 1)
    with c.expecting(kvorum.BadRequest, "an atomic table with sloppy reads"):
        c.client.create_table(new_name(c), resolution="atomic", sloppy_reads=True)


def _ttl_seconds(c, table):
    began = c.now
    table.set("a", 1)
    expires_at = c.expiry_of(table.get("a")) - HOUR // timedelta(microseconds=1)
    expect("a value lives for an hour", began - 1_000 <= expires_at <= c.now, True)


def _max_siblings(c, table):
    table.put("a", 1)
    table.put("a", 2, context=None)
    with c.expecting(kvorum.TooManySiblings, "a third sibling"):
        table.put("a", 3, context=None)
    expect("the siblings", sorted(table.get("a").values), [1, 2])


def _max_record_bytes(c, table):
    table.put("a", "x" * 600)
    with c.expecting(kvorum.TooLarge, "a sibling beyond max_record_bytes"):
        table.put("a", "y" * 600, context=None)


def _limits(c, table):
    with c.expecting(kvorum.Throttled, f"{REQUESTS_MAX} requests in a row"):
        for _ in range(REQUESTS_MAX):
            table.get("a")


def _settings(n):
    """Return each setting with a value, and the check of its effect."""
    return (
        ("r", n, _r),
        ("w", n, _w),
        ("durability", "all", _durability),
        # ``options.py`` judges its effect, which shows only during faults.
        ("sloppy", False, None),
        ("sloppy_reads", True, _sloppy_reads),
        ("ttl_seconds", HOUR.seconds, _ttl_seconds),
        ("max_siblings", 2, _max_siblings),
        ("max_record_bytes", 1024, _max_record_bytes),
        ("limits", {"requests": 1}, _limits),
    )


def _options_of(description):
    return description.options | {"limits": dict(description.limits)}


@undisturbed_step(("siblings",), weight=0.3)
def give_a_setting(c):
    is_later = c.branch("later", (False, True))
    setting, value, check = c.choose("setting", _settings(c.program.n))
    name, client = new_name(c), c.client
    expected = _options_of(client.create_table(new_name(c))) | {setting: value}
    if is_later:
        client.create_table(name)
    change = client.set_table if is_later else client.create_table
    if setting in ("r", "w"):
        with c.expecting(kvorum.BadRequest, f"a table whose {setting} is above n"):
            change(name, **{setting: c.program.above_n})
    expect(f"the settings of {name}", _options_of(change(name, **{setting: value})), expected)
    with c.expecting(kvorum.BadRequest, "the creation of an existing table with other settings"):
        client.create_table(name, resolution="lww")
    expect("the settings after a creation", _options_of(client.create_table(name)), expected)
    if check:
        check(c, client.table(name, values=kvorum.JSON))
    if setting == "limits":
        expect("a limit of 0", dict(client.set_table(name, limits={"requests": 0}).limits), {})


@undisturbed_step(("lww", "atomic"))
def drop_table_by_id(c):
    table, other = own_table(c), own_table(c)
    table["a"] = other["a"] = 1
    ids = {one.name: one.table_id for one in c.client.tables()}
    with c.expecting(kvorum.UnknownTable, "a drop with an unknown id"):
        c.client.drop_table(table.name, table_id=bytes(8).hex())
    expect("a value after a refused drop", table.get("a").value, 1)
    c.client.drop_table(
        table.name, table_id=c.choose("id", (ids[table.name], ids[table.name].hex()))
    )
    with c.expecting(kvorum.UnknownTable, "a get after a drop"):
        table.get("a")
    expect("a value of another table", other.get("a").value, 1)
