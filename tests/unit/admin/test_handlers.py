"""The HTTP handlers of the admin port, tested against a fake cluster."""

import asyncio
import json
from types import SimpleNamespace
from typing import Any, cast

import pytest

from kvorum.admin.cluster_client import Cluster
from kvorum.admin.schemas import BODY_BYTES_MAX, answer_problem, decoded, problem_of
from kvorum.admin.server import AdminPort
from kvorum.client.results import Ack, Found, Stored
from kvorum.errors import BadRequest, InUse, NoNodeReachable, OutcomeUnknown, QuorumNotMet, Refused
from kvorum.model.records.record import Value, pack_value
from kvorum.model.records.version_vector import make_actor, make_dot
from kvorum.server.environment import Event
from kvorum.wire.client_frames import FOUND
from tests.support.fakes.admin import ADDRESS, ask, idle_node
from tests.support.fakes.recording import WALL, OneNode
from tests.support.processes.http import HttpResponse

PUT = {"table": "default", "key": "alice", "context": "AQID", "value": "book, pen"}
JSON = {"content-type": "application/json"}


class PlayedTable:
    """A table that returns two siblings for a key, and records the puts that it receives."""

    def __init__(self, sibling: bytes = b"book") -> None:
        self.sibling = sibling
        self.puts: list[tuple[bytes, bytes, dict[str, Any]]] = []

    async def get(self, key: bytes, *, sort_key: bytes) -> Found:
        if key == b"lost":
            raise QuorumNotMet("1 of 2 owners is there")
        actor = make_actor(b"store 01", 1)
        values = [
            Value(pack_value(make_dot(actor, index), WALL, 0, bytes(16), False, b"", data))
            for index, data in ((1, self.sibling), (2, b"\xff"))
        ]
        return Found(values, b"\1\2\3", FOUND, 1, (1, 2))

    async def put(self, key: bytes, value: bytes, **options: Any) -> Stored:
        if key == b"lost":
            raise OutcomeUnknown("1 of w=2 nodes holds it", b"id")
        self.puts.append((key, value, options))
        return Stored(b"\4", (Ack(1, "disk", False),), 1, 1, bytes(16))


class PlayedCluster:
    """A cluster with one table, in which only node a responds."""

    def __init__(self, one: OneNode, table: PlayedTable) -> None:
        self.topology = one.topology
        self._one = one
        self._table = table

    async def client(self) -> Any:
        return SimpleNamespace(topology=self.topology, table=lambda name: self._table)

    async def statuses(self) -> Any:
        answers: dict[str, Any] = {
            "a": self._one.node.status(0),
            "b": NoNodeReachable("Connection refused"),
            "c": NoNodeReachable("no answer within 1.5 s"),
        }
        return self.topology, answers


def asked(
    target: str,
    one: OneNode | None = None,
    table: PlayedTable | None = None,
    *,
    stopping: bool = False,
    events: tuple[Event, ...] = (),
    **request: Any,
) -> HttpResponse:
    one = one or OneNode().connect()
    node = idle_node(one, stopping=stopping, events=events)
    cluster = cast(Cluster, PlayedCluster(one, table or PlayedTable()))
    return ask(AdminPort(node, ADDRESS, cluster), target, **request)


def test_a_node_that_answers_lives_and_is_ready_while_it_can_serve() -> None:
    assert asked("/health/live").json() == {"live": True}
    assert asked("/health/ready").json() == {"ready": True, "reason": ""}
    assert asked("/health").json()["node"] == "a"


def test_a_node_that_stops_or_is_alone_or_cannot_write_lives_but_is_not_ready() -> None:
    for answer, reason in (
        (asked("/health/ready", stopping=True), "the node is stopping"),
        (asked("/health", OneNode()), "the node is not connected to any other node"),
        (asked("/health/ready", _unwritable()), "the node refuses writes: it burns"),
    ):
        assert answer.status == 503
        assert answer.json()["reason"] == reason
    assert asked("/health/live", stopping=True).status == 200


def _unwritable() -> OneNode:
    one = OneNode().connect()
    one.store.buffer.fail("it burns")
    return one


def test_metrics_are_answered_in_the_format_that_is_asked_for() -> None:
    plain = asked("/metrics")
    assert plain.headers["content-type"].startswith("text/plain; version=")
    assert b"kvorum_puts_total 0.0\n" in plain.body
    openmetrics = asked("/metrics", headers={"accept": "application/openmetrics-text"})
    assert openmetrics.headers["content-type"].startswith("application/openmetrics-text")
    assert openmetrics.body.endswith(b"# EOF\n")


def test_the_overview_has_every_node_and_what_this_one_believes_of_the_others() -> None:
    one = OneNode()
    one.node.peer_features.commands[2] = "kvorum serve --name b"
    document = asked("/api/overview", one).json()
    nodes, believes = document["nodes"], document["believes"]
    assert nodes["a"]["answers"]
    assert nodes["a"]["counters"]["puts"] == 0
    assert nodes["b"] == {
        "answers": False,
        "state": "no answer",
        "problems": ["unreachable (Connection refused)"],
        "command": "kvorum serve --name b",
    }
    assert believes["b"] == {"belief": "alive", "for_us": 0, "incarnation": 0}
    assert sorted(believes) == ["b", "c"]


def test_the_status_is_the_one_of_the_command_line() -> None:
    document = asked("/api/status").json()
    assert document["nodes"]["a"]["uptime"] == 0
    assert document["partitions_by_owners_up"][1] == 8


def test_the_topology_names_owners_by_id() -> None:
    document = asked("/api/topology").json()
    assert [member["name"] for member in document["members"]] == ["a", "b", "c"]
    assert len(document["partitions"]) == 8
    assert sorted(document["partitions"][0]) == [1, 2, 3]


def test_events_can_be_asked_for_from_one_on() -> None:
    events = tuple(
        Event(number, WALL, number == 2, "peer_lost", {"member": number, "id": b"\1"})
        for number in (1, 2, 3)
    )
    found = asked("/api/events?after=1", events=events).json()
    assert [event["number"] for event in found] == [2, 3]
    assert found[0]["warning"]
    assert found[0]["detail"] == {"member": 2, "id": "b'\\x01'"}
    assert asked("/api/events?after=x").json()["code"] == "bad_request"


def test_a_key_is_shown_with_its_siblings_and_its_context() -> None:
    document = asked("/api/key?key=alice").json()
    assert document["values"] == [{"text": "book"}, {"base64": "/w=="}]
    assert document["context"] == "AQID"
    assert document["replicas"] == ["a", "b"]


def test_what_is_too_long_to_be_shown_is_not_shown() -> None:
    answer = asked("/api/key?key=alice", table=PlayedTable(bytes(300_000)))
    assert (answer.status, answer.json()["code"]) == (413, "too_large")


def test_a_put_goes_over_what_its_writer_has_seen() -> None:
    table = PlayedTable()
    answer = asked(
        "/api/key", table=table, method="POST", headers=JSON, body=json.dumps(PUT).encode()
    )
    assert answer.json()["acks"] == [{"node": "a", "level": "disk", "fallback": False}]
    ((key, value, options),) = table.puts
    assert (key, value) == (b"alice", b"book, pen")
    assert options["context"] == b"\1\2\3"


@pytest.mark.parametrize(
    ("headers", "body", "text"),
    [
        ({"content-type": "text/csv"}, json.dumps(PUT), "the content type application/json"),
        ({"sec-fetch-site": "same-origin"}, json.dumps(PUT), "the content type application/json"),
        (JSON, "{", "invalid request body"),
        (JSON, '{"table": "\xa6"}', "utf-8"),
        (JSON, json.dumps({**PUT, "more": 1}), "unknown field `more`"),
        (JSON, json.dumps({**PUT, "value_encoding": "rot13"}), "the encoding must be one of"),
        (
            JSON,
            json.dumps({**PUT, "value": "?", "value_encoding": "base64"}),
            "is not valid base64",
        ),
        (JSON, json.dumps({**PUT, "context": "?"}), "--context is not valid"),
    ],
)
def test_a_body_that_cannot_be_is_refused(headers: dict[str, str], body: str, text: str) -> None:
    table = PlayedTable()
    answer = asked(
        "/api/key", table=table, method="POST", headers=headers, body=body.encode("latin-1")
    )
    assert (answer.status, answer.json()["code"]) == (400, "bad_request")
    assert text.lower() in answer.json()["detail"].lower()
    assert table.puts == []


def test_an_empty_context_is_refused_and_none_is_a_blind_put() -> None:
    table = PlayedTable()
    empty = json.dumps({**PUT, "context": ""}).encode()
    answer = asked("/api/key", table=table, method="POST", headers=JSON, body=empty)
    assert (answer.status, answer.json()["code"]) == (400, "bad_context")
    assert table.puts == []
    unset = json.dumps({name: PUT[name] for name in PUT if name != "context"}).encode()
    asked("/api/key", table=table, method="POST", headers=JSON, body=unset)
    ((_, _, options),) = table.puts
    assert options["context"] is None


@pytest.mark.parametrize("headers", [JSON, {**JSON, "content-length": str(BODY_BYTES_MAX + 1)}])
def test_a_body_that_is_too_long_is_not_gathered_nor_its_rest_waited_for(
    headers: dict[str, str],
) -> None:
    body = bytes(0 if "content-length" in headers else BODY_BYTES_MAX + 1)
    answer = asked("/api/key", method="POST", headers=headers, body=body)
    assert (answer.status, answer.json()["code"]) == (413, "too_large")
    assert answer.headers["connection"] == "close"


def test_a_failure_of_the_cluster_is_told_with_its_code() -> None:
    answer = asked("/api/key?key=lost")
    assert (answer.status, answer.json()["code"]) == (503, "quorum_not_met")
    assert answer.headers["content-type"] == "application/problem+json"
    body = json.dumps({**PUT, "key": "lost"}).encode()
    answer = asked("/api/key", method="POST", headers=JSON, body=body)
    assert (answer.status, answer.json()["code"]) == (504, "outcome_unknown")


def test_what_is_not_there_is_a_problem_too() -> None:
    assert asked("/nothing").json()["code"] == "not_found"
    assert asked("/api/key").json()["detail"].startswith("the query must include a key")
    answer = asked("/health", method="DELETE")
    assert (answer.status, answer.json()["code"]) == (405, "method_not_allowed")
    assert "GET" in answer.headers["allow"]
    assert asked("/health/").status == 404, "one is sent elsewhere"
    allowed = asked("/api/key", method="DELETE").headers["allow"]
    assert {"GET", "POST"} <= set(allowed.split(", "))


@pytest.mark.parametrize(
    ("target", "text"),
    [
        ("/api/key?key=%ff", "the query is not valid UTF-8"),
        ("/api/key?key=%zz", "%zz is not a percent-encoded byte"),
        ("/api/explain?key=a&key=b", "parameter 'key' is given twice"),
        (
            "/api/key?key=a&tabel=b",
            "parameter 'tabel' is unknown; supported parameters: key, table, ",
        ),
        ("/api/status?nodes=a", "parameter 'nodes' is unknown; supported parameters: none"),
        ("/api/events?after=-1", "after=-1: expected a whole number from 0"),
    ],
)
def test_a_query_that_cannot_be_meant_is_not_read_as_another(target: str, text: str) -> None:
    answer = asked(target)
    assert (answer.status, answer.json()["code"]) == (400, "bad_request")
    assert text in answer.json()["detail"]


def test_every_error_has_a_code() -> None:
    for error, status, code in (
        (QuorumNotMet("it failed"), 503, "quorum_not_met"),
        (InUse("it failed"), 400, "bad_request"),
        (Refused("it failed"), 500, "failed"),
    ):
        answer = answer_problem(problem_of(error))
        assert (answer.status, json.loads(answer.body)["code"]) == (status, code)


def test_bytes_are_given_as_text_hex_or_base64() -> None:
    assert decoded("ü", "text", "key") == "ü".encode()
    assert decoded("00ff", "hex", "key") == b"\0\xff"
    assert decoded("AP8=", "base64", "key") == b"\0\xff"
    with pytest.raises(BadRequest, match="key is not valid hex"):
        decoded("x", "hex", "key")


def test_options_names_the_methods() -> None:
    for path, methods in (
        ("/health/live", "GET, HEAD, OPTIONS"),
        ("*", "GET, HEAD, OPTIONS, POST"),
    ):
        answer = asked(path, method="OPTIONS")
        assert (answer.status, answer.headers["allow"], answer.body) == (204, methods, b"")
    assert asked("/nothing", method="OPTIONS").status == 404


def test_who_asks_for_health_stands_behind_nobody_else() -> None:
    """A liveness probe that queued behind hundreds of metrics requests would get
    the node killed.
    """
    port = AdminPort(idle_node(OneNode().connect()), ADDRESS, cast(Cluster, object()))
    asyncio.run(port._start_lock.acquire())
    assert ask(port, "/health/live").status == 200
