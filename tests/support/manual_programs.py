"""The programs of ``docs/data.md`` as repeatable calls, with the functions that users copy."""

import re
import runpy
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final

import kvorum

# A program receives a number that no earlier call has received.
Programs = dict[str, Callable[[int], object]]

ROOT: Final = Path(__file__).parents[2]
MANUAL: Final = ROOT / "docs" / "data.md"
USERS: Final = 300  # The programs spread their calls over this many keys, which all clients share.
VALUE: Final = bytes(256)
PROFILE: Final = {"city": "Bern"}
TTL_SECONDS: Final = 3000
TABLES: Final[dict[str, dict[str, Any]]] = {
    "carts": {"resolution": "map"},
    "sessions": {"resolution": "map", "ttl_seconds": TTL_SECONDS},
    "views": {"resolution": "counter"},
    "orders": {"resolution": "lww"},
    "users": {"resolution": "atomic"},
    "stock": {"resolution": "atomic"},
    "prices": {"resolution": "lww", "ttl_seconds": TTL_SECONDS},
    "jobs": {"resolution": "atomic"},
    "limits": {"resolution": "atomic"},
    "scores": {"resolution": "lww"},
    "new-scores": {"resolution": "lww"},
    "profiles": {"resolution": "lww"},
    "notes": {"resolution": "siblings"},
}


@cache
def manual() -> SimpleNamespace:
    """Return the functions that the page and its longer examples define."""
    names: dict[str, Any] = {}
    for example in ("job_queue", "leaderboard", "leader_election"):
        names |= runpy.run_path(str(ROOT / "examples" / f"{example}.py"))
    for block in re.findall(r"```python\n(.*?)```", MANUAL.read_text(encoding="utf-8"), re.S):
        if "\ndef " in block:
            exec(block.partition("\nwith kvorum.connect")[0], names)
    return SimpleNamespace(**names)


@contextmanager
def prepared(client: kvorum.Client, records: int) -> Iterator[None]:
    """Create the tables, with this many results and waiting jobs, and be the elected leader."""
    for name, settings in TABLES.items():
        client.create_table(name, **settings)
    client.table("prices").set_many({str(user): VALUE for user in range(USERS)})
    # The first write to a partition elects its Raft leader, which no program should pay for.
    client.table("users").set_many({f"old {number}": b"" for number in range(4 * records)})
    client.table("stock").add("lamp", 10**9)
    board, jobs = (
        client.table("scores", values=kvorum.TEXT),
        client.table("jobs", values=kvorum.JSON),
    )
    for number in range(records):
        manual().record(board, f"player {number}", number)
        manual().submit(jobs, "task")
    with client.lock("leader"):
        yield


def programs(client: kvorum.Client) -> Programs:
    """Return the programs for one client of a ``prepared`` cluster."""
    page = manual()
    carts, sessions, views = client.maps("carts"), client.maps("sessions"), client.counters("views")
    stock, prices, limits = map(client.table, ("stock", "prices", "limits"))
    orders, users, jobs, profiles, notes = (
        client.table(name, values=kvorum.JSON)
        for name in ("orders", "users", "jobs", "profiles", "notes")
    )
    board, new_board = (client.table(name, values=kvorum.TEXT) for name in ("scores", "new-scores"))
    election = client.lock("leader", ttl_seconds=10)

    def use_session(number: int) -> None:
        session = sessions[str(number % USERS)]
        dict(session)
        session["page"] = number

    def extend_history(number: int) -> None:
        page.add_order(orders, str(number % USERS), "book")
        list(orders.range(str(number % USERS), reverse=True, limit=2))

    def hold_lock(number: int) -> None:
        with client.lock("job"):
            pass

    def run_job(number: int) -> None:
        page.submit(jobs, "task")
        jobs.delete("mail", sort_key=page.claim(jobs).sort_key)

    def read_own_write(number: int) -> None:
        cookie = profiles.set(str(number % USERS), PROFILE).context_text
        profiles.get(str(number % USERS), r=1, after=cookie)

    def merge_notes(number: int) -> None:
        notes.put(str(number % USERS), [f"line {number % 7}"], context=None)
        notes.update(str(number % USERS), page.merge)

    return {
        "Cart: change an item": lambda n: carts[str(n % USERS)].update({f"item {n % 7}": n}),
        "Session: read and write": use_session,
        "Counter: add": lambda n: views[str(n % USERS)].add(),
        "History: append, and read the last two": extend_history,
        "Unique name": lambda n: users.put(str(n), PROFILE, if_absent=True),
        "Stock: sell": lambda n: stock.add("lamp", -1, at_least=0),
        "Cache: set": lambda n: prices.set(str(n % USERS), VALUE),
        "Cache: get": lambda n: prices.get(str(n % USERS)),
        "Lock: acquire and release": hold_lock,
        "Leader election: ask for a taken lock": lambda n: page.is_leader(election),
        "Queue: submit, claim and delete": run_job,
        "Rate limit: allow": lambda n: page.is_allowed(limits, str(n // 3), 0),
        "Rate limit: refuse": lambda n: page.is_allowed(limits, "busy", 0),
        "Leaderboard: record": lambda n: page.record(new_board, f"player {n}", n),
        "Leaderboard: top ten": lambda n: page.top(board, 10),
        "Read your own write": read_own_write,
        "Merge siblings": merge_notes,
    }
