"""A right means the same at every entrance: each operation, as each user, on each kind of table."""

import pytest

from kvorum.model.tables import DEAD_LETTERS
from kvorum.wire.messages.changes import OLDEST, ChangesQuery
from tests.support.rights import commands, dynamodb_api, http_ports, native_protocol
from tests.support.rights.case import Need, Result
from tests.support.rights.teams import SECRET, two_teams

ENTRANCES = (native_protocol, http_ports, dynamodb_api, commands)
CASES = {name: case for entrance in ENTRANCES for name, case in entrance.CASES.items()}
# Between them, these users have every right of the first team.
STRONGEST = ("admin", "monitor")


@pytest.fixture(scope="module")
def _teams(tmp_path_factory):
    folder = tmp_path_factory.mktemp("rights")
    with two_teams(folder) as teams:
        yield teams, folder


@pytest.fixture
def teams(_teams, monkeypatch):
    teams, folder = _teams
    monkeypatch.chdir(folder)
    yield teams
    for user in teams.users.values():
        user.disconnect_http()


@pytest.mark.parametrize("entrance", ENTRANCES, ids=lambda module: module.__name__)
def test_every_operation_has_an_expected_right(entrance):
    assert {name.partition(" (")[0] for name in entrance.CASES} == entrance.REGISTERED


@pytest.mark.parametrize("name", CASES)
def test_operation_needs_its_right_and_reveals_nothing_of_another_team(teams, name):
    case, mistakes = CASES[name], []
    own, *others = teams.dynamodb_tables if case.is_for_dynamodb else teams.native_tables

    def check(user, table, expected, prepared_for=None):
        given = case.given(teams.root, prepared_for or table)
        result, body, _ = case.call(teams.users[user], table, given)
        if result not in expected:
            mistakes.append(f"{user} on {table.name}: {result.value}: {body[:300]}")
        if user != "root" and SECRET.encode() in body:
            mistakes.append(f"{user} on {table.name} has read another team's data: {body[:300]}")

    denied = [Result.DENIED, Result.FAILED] if case.fails_early else [Result.DENIED]
    for user in Need.NOTHING.value:
        allowed = [Result.FAILED if case.fails else Result.SERVED]
        check(user, own, allowed if user in case.need.value else denied)
    for table in others if case.need.is_for_table else ():
        for user in STRONGEST:
            check(user, table, denied)
        if "second page" in name:
            check("admin", own, list(Result), prepared_for=table)
    if case.need is Need.READ and not case.is_for_dynamodb and "consumer" not in name.lower():
        # The user may use this table, but must not see the other team's records in it.
        check("admin", teams.existing(DEAD_LETTERS), list(Result))
    assert not mistakes, "\n".join(mistakes)


def test_lists_of_tables_have_no_table_of_another_team(teams):
    names = {table.name for table in teams.users["admin"].client.tables()}
    assert names.isdisjoint(table.name for table in teams.native_tables[1:])
    assert "shop.orders" in names
    for operation in ("ListTables", "ListStreams"):
        body = teams.users["admin"].dynamodb(operation, {}).body
        assert (b'"shop.orders"' in body, b'"shop"' in body) == (True, False)


def test_administrator_can_read_the_secret_in_every_table_of_the_other_team(teams):
    """Otherwise the check for the secret could not fail."""
    for table in [*teams.native_tables[1:], teams.existing(DEAD_LETTERS)]:
        query = ChangesQuery(1, table.id, [OLDEST])
        assert SECRET.encode() in teams.root.send(query).body, table.name
