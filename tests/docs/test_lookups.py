"""Tests the triggers of ``examples/lookups.py`` on a simulated cluster."""

import runpy
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kvorum.testing import Cluster
from kvorum.triggers import DeadLetters, run_trigger

ROOT = Path(__file__).resolve().parent.parent.parent
EXAMPLE = ROOT / "examples" / "lookups.py"


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster() as running:
        yield running


@pytest.fixture
def app(cluster: Cluster) -> Iterator[Any]:
    """The example's names. The users ann and ben exist, and no trigger may fail."""
    app = SimpleNamespace(**runpy.run_path(str(EXAMPLE)))
    app.users.set_many({"ann": {}, "ben": {}})
    yield app
    assert DeadLetters(app.client, "users", "cascade").all() == []
    assert DeadLetters(app.client, "sessions", "by-user").all() == []


def contents(table: Any) -> dict[str, Any]:
    return {key: found.value for key, found in table.items()}


def test_lookup_follows_moves_deletes_and_expiry(cluster: Cluster, app: Any) -> None:
    app.sessions.set_many({name: {"user": "ann"} for name in ("kept", "moved", "deleted")})
    app.sessions.set("expired", {"user": "ann"}, ttl_seconds=60)
    app.run_triggers()
    assert list(app.sessions_of("ann")) == ["deleted", "expired", "kept", "moved"]
    app.sessions.set("moved", {"user": "ben"})
    app.sessions.delete("deleted")
    cluster.later(120)
    assert list(app.sessions_of("ann")) == ["kept"], "outdated entries are filtered out"
    app.run_triggers()
    assert contents(app.sessions_by_user) == {"ann": ["kept"], "ben": ["moved"]}
    assert contents(app.session_users) == {"kept": ["ann"], "moved": ["ben"]}


def test_cascade_deletes_exactly_the_sessions_that_the_user_has_now(app: Any) -> None:
    app.sessions.set_many({"listed": {"user": "ann"}, "moved": {"user": "ann"}})
    app.run_triggers()
    app.sessions.set_many({"not yet listed": {"user": "ann"}, "moved": {"user": "ben"}})
    app.users.delete("ann")
    run_trigger(app.users, "cascade", app.cascade, until_idle=True)
    assert set(contents(app.sessions)) == {"not yet listed", "moved"}
    app.run_triggers()
    assert contents(app.sessions) == {"moved": {"user": "ben"}}
    assert contents(app.sessions_by_user) == {"ben": ["moved"]}


@pytest.mark.parametrize("writes", range(4))
def test_crash_between_two_writes_leaves_no_entry_behind(
    app: Any, monkeypatch: pytest.MonkeyPatch, writes: int
) -> None:
    app.sessions.set("session", {"user": "ann"})
    app.run_triggers()
    calls = count()

    def edit_or_crash(*arguments: Any, **options: Any) -> None:
        if next(calls) == writes:
            raise SystemExit
        app.edit_list(*arguments, **options)

    monkeypatch.setitem(app.index_session.__globals__, "edit_list", edit_or_crash)
    with pytest.raises(SystemExit):
        app.index_session(SimpleNamespace(key="session", deleted=False, value={"user": "ben"}))
    app.sessions.delete("session")
    app.run_triggers()
    assert contents(app.sessions_by_user) == contents(app.session_users) == {}
