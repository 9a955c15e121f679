"""A request that changes state, or still may, is never reported as refused."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import pytest

import kvorum
from kvorum.client.core.session import ClientSession
from kvorum.client.dynamodb import DynamoRequest, body_of
from kvorum.client.follow.requests import make_drop_request, make_open_request
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.dynamodb.native_access import run_operation
from kvorum.features.rebalancing.paxos import TopologyPaxos
from kvorum.testing import Cluster
from kvorum.wire.codec import decode_answer
from kvorum.wire.framing import CONTROL
from kvorum.wire.messages import ControlRefused, OptionsRestore, TableAnswer
from kvorum.wire.messages.backup import RestoreAnswer, RestoreQuery
from kvorum.wire.messages.base import ChangeRequest
from kvorum.wire.messages.dynamodb import DynamoAnswer
from kvorum.wire.messages.union import CONTROL_TYPES
from kvorum.wire.messages.user_admin import UserAnswer, UserChange
from tests.support.command_line import connect_commands_to
from tests.support.command_line import kvorum as command
from tests.support.mentions import assert_mentions

pytestmark = pytest.mark.pure

NEW_TABLE = {
    "TableName": "items",
    "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
    "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    "BillingMode": "PAY_PER_REQUEST",
}


def sending(*arguments: Any) -> Callable[[kvorum.Client], object]:
    return lambda client: client.runtime.run(ControlRequest(*arguments))


CALLS: dict[str, Callable[[kvorum.Client], object]] = {
    "AsideDiscard": lambda client: client.discard_aside("a", []),
    "ConsumerDrop": lambda client: client.runtime.run(make_drop_request("old", "mail")),
    "ConsumerOpen": lambda client: client.runtime.run(make_open_request("old", "new", True)),
    "DynamoQuery": lambda client: body_of(
        client.runtime.run(DynamoRequest("DeleteTable", {"TableName": "items"}, "call-1")), "items"
    ),
    "JoinQuery": lambda client: client.add_member("d", "d.test:7000"),
    "MemberChange": lambda client: client.change_member("c", "set", weight=2),
    "OptionsRestore": sending(OptionsRestore(0, "old", {}), TableAnswer),
    "RecoverQuery": lambda client: client.recover_topology(["b", "c"]),
    "RestoreQuery": sending(RestoreQuery(0, b"", []), RestoreAnswer, "old"),
    "RollbackClear": lambda client: client.clear_rollback("a"),
    "SpreadQuery": lambda client: client.spread_replicas(),
    "TableCreate": lambda client: client.create_table("new"),
    "TableDrop": lambda client: client.drop_table("old"),
    "TableSet": lambda client: client.set_table("old", w=3),
    "TraceQuery": lambda client: client.trace("old", "key", value=b"value", context=None),
    "UserChange": sending(UserChange(0, "", "restore"), UserAnswer),
}
COMMANDS = [
    ("ConsumerDrop", "consumer drop mail --table old --yes"),
    ("DynamoQuery", "table drop dynamodb.items --yes"),
    ("MemberChange", "leave c --fewer-copies --no-wait"),
    ("RecoverQuery", "topology recover --without b,c --yes"),
    ("TableCreate", "table create new"),
    ("TableDrop", "table drop old --yes"),
    ("TableSet", "table set old --w 3"),
]


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    cluster = Cluster()
    cluster._world.plan = replace(cluster._world.plan, dynamodb=True)
    with cluster:
        client = cluster.client()
        client.create_table("old")
        client.runtime.run(make_open_request("old", "mail", True))
        cluster.sleep(3)
        yield cluster


def lose_responses(
    cluster: Cluster, patch: pytest.MonkeyPatch, name: str, loss: str
) -> list[bytes]:
    """Lose the successful responses to one type of request, and return the list of them."""
    lost: list[bytes] = []
    deliver = ClientSession._on_other_response

    def on_response(session: ClientSession, connection: Any, payload: bytes) -> None:
        response = decode_answer(payload) if payload[0] == CONTROL else None
        request = connection.in_flight.get(getattr(response, "request", 0))
        if (
            type(getattr(request, "query", None)).__name__ != name
            or getattr(request.query, "operation", "") == "DescribeKeys"
            or isinstance(response, ControlRefused)
            or (lost and loss == "one disconnect")
        ):
            deliver(session, connection, payload)
            return
        lost.append(payload)
        if loss != "silence":
            session._drop(connection, "reset")
        if loss == "crash of all nodes":
            for process in cluster._world.running:
                process.machine.kill()

    if name == "DynamoQuery":
        run_operation(cluster.client(), "CreateTable", NEW_TABLE)
    if name == "RecoverQuery":
        cluster.kill("bc")
    patch.setattr(ClientSession, "_on_other_response", on_response)
    return lost


def test_every_changing_request_has_a_call() -> None:
    assert {kind.__name__ for kind in CONTROL_TYPES if issubclass(kind, ChangeRequest)} == {*CALLS}


@pytest.mark.parametrize("loss", ["silence", "one disconnect", "crash of all nodes"])
@pytest.mark.parametrize("name", CALLS)
def test_applied_request_succeeds_or_has_an_unknown_outcome(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, name: str, loss: str
) -> None:
    client = cluster.client(timeout_seconds=3)
    lost = lose_responses(cluster, monkeypatch, name, loss)
    try:
        CALLS[name](client)
    except kvorum.OutcomeUnknown:
        pass
    else:
        assert loss == "one disconnect"
    assert lost


@pytest.mark.parametrize(("name", "words"), COMMANDS)
def test_command_exits_with_4_after_a_lost_response(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, name: str, words: str
) -> None:
    connect_commands_to(cluster, monkeypatch)
    lost = lose_responses(cluster, monkeypatch, name, "crash of all nodes")
    result = command(*words.split())
    assert lost, result.err
    assert result.code == 4, result.err


@pytest.mark.parametrize(
    ("call_id", "error"), [("", kvorum.QuorumNotMet), ("call-1", kvorum.OutcomeUnknown)]
)
def test_server_error_of_dynamodb_is_a_refusal_only_for_reads(
    call_id: str, error: type[Exception]
) -> None:
    request = DynamoRequest("ConfigureStorage", {}, call_id)
    request.finish(DynamoAnswer(1, 500, b'{"__type": "#InternalServerError"}'))
    with pytest.raises(error):
        body_of(request.outcome(), "items")


def weight_after_next_change(cluster: Cluster) -> int:
    """Return c's weight after another ballot, which completes any change that a voter accepted."""
    cluster.sleep(3)
    client = cluster.client()
    client.change_member("b", "set", weight=3)
    return client.learn_topology().named("c").weight


def test_member_change_that_no_voter_accepted_is_refused_and_withdrawn(cluster: Cluster) -> None:
    client = kvorum.connect(cluster.address("a"), only_given=True)
    promises: list[Any] = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(TopologyPaxos, "_on_promise", lambda *given: promises.append(given))
        with pytest.raises(kvorum.BadRequest):
            client.change_member("c", "set", weight=2)
    cluster._world.process(1).run_turn(
        lambda: [TopologyPaxos._on_promise(*late) for late in promises]
    )
    assert weight_after_next_change(cluster) == 1


def test_member_change_that_a_voter_accepted_has_an_unknown_outcome(cluster: Cluster) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(TopologyPaxos, "_on_accepted", lambda *_: None)
        with pytest.raises(kvorum.OutcomeUnknown) as raised:
            cluster.client().change_member("c", "set", weight=2)
    assert_mentions(str(raised.value), "voters (a, b, c)")
    assert weight_after_next_change(cluster) == 2
