"""The calls of the Python client, each with what it needs according to the manual."""

from collections.abc import Callable
from typing import Any, Final

import kvorum
from tests.outages.application import TABLES, VALUE, Application, Call, WrongResult, expect
from tests.outages.rule import Need, Quorum, Role
from tests.outages.situations import TIMEOUT_SECONDS

NEW: Final = b"3"
READ: Final = Quorum(2)
WRITE: Final = Quorum(2, writes=True)
WRITE_ONE: Final = Quorum(1, writes=True)
REMOVE_ONE: Final = Quorum(1, writes=True, removes=True)
LISTING: Final = Quorum(2, sloppy=False, everywhere=True)
# A consumer's lease is in an atomic table, and it writes a receipt beside each changed key.
CONSUMER: Final = (Role.SOME_LEADER, Quorum(2, sloppy=False), WRITE._replace(moves=True))

Action = Callable[[Any, str], object]  # The arguments are a table and its key.


def on(table: str, name: str, need: Need, action: Action, computes: bool = False) -> Call:
    """``computes`` says that a write uses the value that it has read, so it needs a full read."""
    if table == "lww" and isinstance(need, Quorum):
        need = need._replace(moves=True)
    needs = (READ, need) if computes else (need,)
    return Call(f"{table} {name}", needs, lambda app: action(app.open(table), app.keys[table]))


def get(**options: Any) -> Action:
    return lambda table, key: expect(table.get(key, **options).value, VALUE)


def put(**options: Any) -> Action:
    return lambda table, key: table.put(key, NEW, **options)


def replace(**options: Any) -> Action:
    return lambda table, key: table.set(key, NEW, **options)


def update(**options: Any) -> Action:
    return lambda table, key: table.update(key, lambda _: NEW, **options)


def listing(method: str, **options: Any) -> Action:
    return lambda table, _: expect(len(list(getattr(table, method)(**options))), 1)


def read_range(table: Any, key: str) -> None:
    expect(len(list(table.range(key))), 1)


def read_own_write(table: Any, key: str) -> None:
    expect(NEW in table.get(key, after=table.put(key, NEW).context).values, True)


def read_missing_table(app: Application) -> None:
    try:
        found = app.client.table("missing").get("key")
    except kvorum.UnknownTable:
        return
    raise WrongResult(repr(found))


def lock(app: Application, **options: Any) -> None:
    held = app.client.lock(app.keys["locks"])
    expect(held.acquire(**options), True)
    held.release()


def receive(feed: Any) -> Any:
    """Return the first change of a feed, after confirming it."""
    with feed:
        change = next(feed, None)
        if change is None:
            raise WrongResult("no change was delivered")
        feed.commit()
    return change


def follow(app: Application, table: str, consumer: str) -> Any:
    return receive(app.open(table).follow(consumer, timeout_seconds=TIMEOUT_SECONDS))


def follow_delete(app: Application) -> None:
    app.open("followed").delete(app.keys["followed"], w=1)
    expect(follow(app, "followed", "cleanup").deleted, True)


def read_changes(app: Application) -> None:
    receive(app.open("atomic").changes("audit", timeout_seconds=TIMEOUT_SECONDS))


def list_tables(app: Application) -> None:
    expect(sorted(TABLES.keys() - {table.name for table in app.client.tables()}), [])


def list_users(app: Application) -> None:
    expect([user.name for user in app.client.users()], ["shop"])


def log_in(app: Application) -> None:
    app.cluster.login = "shop.1", app.saved["user"]
    app.connect().ping()


def read_statuses(app: Application) -> None:
    own = app.client.statuses()[app.cluster.beside]
    if isinstance(own, Exception):
        raise own


def read_local_copy(app: Application) -> None:
    app.client.local_get_many("lww", [app.keys["lww"]], node=app.cluster.beside)


def admin(name: str, need: Need, action: Callable[[kvorum.Client], object]) -> Call:
    return Call(name, (need,), lambda app: action(app.client))


CALLS: Final = (
    on("siblings", "get", READ, get()),
    on("siblings", "get r=1", Quorum(1), get(r=1)),
    on("siblings", "get r=3", Quorum(3), get(r=3)),
    on("siblings", "get after", WRITE, read_own_write, computes=True),
    on("siblings", "put", WRITE, put()),
    on("siblings", "put retry", WRITE._replace(moves=True), put(retry=True)),
    on("siblings", "put w=1", WRITE_ONE, put(w=1)),
    on("siblings", "put w=3", Quorum(3, is_own=True, writes=True), put(w=3)),
    on("siblings", "set", WRITE, replace()),
    on("siblings", "set w=1", WRITE_ONE, replace(w=1)),
    on("siblings", "update", WRITE, update()),
    on("siblings", "update w=1", WRITE_ONE, update(w=1)),
    on("siblings", "delete", WRITE._replace(removes=True), lambda table, key: table.delete(key)),
    on("siblings", "delete w=1", REMOVE_ONE, lambda table, key: table.delete(key, w=1)),
    on("siblings", "touch", WRITE, lambda table, key: table.touch(key, 600), computes=True),
    on("r3-w1", "set", WRITE_ONE, replace()),
    on("lww", "get_many", READ, lambda table, key: expect(table.get_many([key])[0].value, VALUE)),
    on("lww", "put_many", WRITE, lambda table, key: table.put_many({key: NEW})),
    on("lww", "set", WRITE, replace()),
    on("lww", "update", WRITE, update(), computes=True),
    on("lww", "set_many w=1", WRITE_ONE, lambda table, key: table.set_many({key: NEW}, w=1)),
    on("lww", "delete_many", WRITE, lambda table, key: table.delete_many([key])),
    on("lww", "touch w=1", WRITE_ONE, lambda table, key: table.touch(key, 600, w=1), computes=True),
    on("lww", "wait", READ, lambda table, key: expect(table.wait(key, None, 5).value, VALUE)),
    on("lww", "range", READ, read_range),
    on("lww", "keys", LISTING, listing("keys")),
    on("lww", "records r=1", Quorum(1, sloppy=False, everywhere=True), listing("records", r=1)),
    on("strict", "get", Quorum(2, sloppy=False), get()),
    on("strict", "put", Quorum(2, sloppy=False, writes=True), put()),
    on("strict", "put w=1", Quorum(1, sloppy=False, writes=True), put(w=1)),
    on("strict", "set w=1", Quorum(1, sloppy=False, writes=True), replace(w=1)),
    on("set", "read", READ, lambda sets, key: expect(set(sets[key].read()), {"book"})),
    on("set", "add", WRITE, lambda sets, key: sets[key].add("pen")),
    on("set-w1", "discard", REMOVE_ONE, lambda sets, key: sets[key].discard("book")),
    on("set-w1", "clear", REMOVE_ONE, lambda sets, key: sets[key].clear()),
    on("map", "read", READ, lambda maps, key: expect(dict(maps[key].read()), {"book": 1})),
    on("map", "items", LISTING, listing("items")),
    on("map", "update", WRITE, lambda maps, key: maps[key].update(pen=2)),
    on("map-w1", "update", WRITE_ONE, lambda maps, key: maps[key].update(pen=2)),
    on("counter", "read", READ, lambda counters, key: expect(counters[key].read(), 1)),
    on("counter", "add", WRITE, lambda counters, key: counters[key].add()),
    on("counter-w1", "clear", REMOVE_ONE, lambda counters, key: counters[key].clear()),
    on("atomic", "get", Role.LEADER, get()),
    on("atomic", "set", Role.LEADER, replace()),
    on("atomic", "add", Role.LEADER, lambda table, key: table.add(key)),
    on("atomic", "range", Role.LEADER, read_range),
    on("atomic", "items", Role.ATOMIC_LISTING, listing("items")),
    Call("lock, one attempt", (Role.LEADER,), lambda app: lock(app, blocking=False)),
    Call("lock", (Role.LEADER,), lambda app: lock(app, timeout=TIMEOUT_SECONDS), waits=True),
    Call("locked", (Role.LEADER,), lambda app: app.client.lock(app.keys["locks"]).locked()),
    Call("changes", (Role.LOG,), read_changes, waits=True),
    Call("follow", CONSUMER, lambda app: follow(app, "followed", "search"), waits=True),
    Call("follow a delete", CONSUMER, follow_delete, waits=True),
    Call("follow, new", (Role.VOTERS, *CONSUMER), lambda app: follow(app, "map", "x"), waits=True),
    admin("consumers", Role.METADATA, lambda client: expect(len(client.consumers()), 2)),
    admin("drop_consumer", Role.VOTERS, lambda client: client.drop_consumer("followed", "search")),
    Call("get, missing table", (Role.VOTERS,), read_missing_table),
    Call("tables", (Role.METADATA,), list_tables),
    admin("create_table, existing", Role.METADATA, lambda client: client.create_table("siblings")),
    admin("create_table", Role.VOTERS, lambda client: client.create_table("new")),
    admin("set_table", Role.METADATA, lambda client: client.set_table("lww", ttl_seconds=600)),
    admin("drop_table", Role.VOTERS, lambda client: client.drop_table("lww")),
    admin("ping", Role.ANY_NODE, lambda client: client.ping()),
    Call("statuses", (Role.ANY_NODE,), read_statuses),
    Call("explain", (Role.METADATA,), lambda app: app.client.explain("lww", app.keys["lww"])),
    Call("local_get_many", (Role.METADATA,), read_local_copy),
    Call(
        "change_member",
        (Role.CONTROLLER,),
        lambda app: app.client.change_member(app.cluster.beside, "set", weight=2),
    ),
    Call("connect as a user", (Role.METADATA,), log_in, needs_users=True),
    Call("users", (Role.METADATA,), list_users, needs_users=True),
    Call(
        "change_user",
        (Role.METADATA,),
        lambda app: app.client.change_user("shop", "key"),
        needs_users=True,
    ),
)
