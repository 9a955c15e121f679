"""An operator ends all sessions by dropping their table."""

import kvorum
from kvorum.sessions import SessionTable
from kvorum.sessions.tokens import SecretKeys
from kvorum.testing import Cluster

SECRETS = SecretKeys("secret")


def end(fields, saved_at):
    return saved_at + 600


def test_dropping_the_table_ends_all_sessions_and_new_ones_work():
    with Cluster(), kvorum.connect() as client, kvorum.connect() as operator:
        first, second = (SessionTable(each, "sessions", 600) for each in (client, operator))
        before = first.save("a", SECRETS, None, {"user": 1}, end, True)
        operator.drop_table("sessions")
        first.save("a", SECRETS, before, {"user": 2}, end, True)  # A request that was in progress.
        assert second.load("a", SECRETS, end) is None
        operator.drop_table("sessions")
        assert second.load("a", SECRETS, end) is None
        first.save("b", SECRETS, None, {"user": 3}, end, True)
        assert second.load("b", SECRETS, end)[0] == {"user": 3}
