"""The HTTP handlers of the admin port, tested against a fake cluster."""

import asyncio
import json
import re
from types import SimpleNamespace
from typing import Any, cast

import pytest

from kvorum.api.admin.cluster_client import Cluster
from kvorum.api.admin.schemas import BODY_BYTES_MAX, answer_problem, decoded, problem_of
from kvorum.api.admin.server import AdminPort
from kvorum.client.ops.requests import Put
from kvorum.client.results import Ack, Found, Stored
from kvorum.errors import BadRequest, InUse, NoNodeReachable, OutcomeUnknown, QuorumNotMet, Refused
from kvorum.model.cluster.topology import make_topology
from kvorum.model.records.record import Value, pack_value
from kvorum.model.records.version_vector import make_actor, make_dot
from kvorum.server.environment import Event
from kvorum.wire.client_frames import FOUND, READ_FIRST
from tests.support.fakes.admin import ADDRESS, ask, idle_node
from tests.support.fakes.recording import WALL, OneNode
from tests.support.members import ENTROPY, machine_members, next_epoch
from tests.support.mentions import assert_mentions
from tests.support.processes.http import HttpResponse

PUT = {"table": "default", "key": "alice", "context": "AQID", "value": "book, pen"}
JSON = {"content-type": "application/json"}


class FakeTable:
    """A table that returns two siblings for a key, and records the puts that it receives."""

    def __init__(self, sibling: bytes = b"book") -> None:
        self.sibling = sibling
        self.puts: list[Put[bytes]] = []

    async def get(self, key: bytes, *, sort_key: bytes, sloppy: bool) -> Found:
        if key == b"lost":
            raise QuorumNotMet("1 of 2 owners is there")
        actor = make_actor(b"store 01", 1)
        values = [
            Value(pack_value(make_dot(actor, index), WALL, 0, bytes(16), False, b"", data))
            for index, data in ((1, self.sibling), (2, b"\xff"))
        ]
        return Found(values, b"\1\2\3", FOUND, 1, (1, 2))

    async def run(self, put: Put[bytes]) -> Stored:
        if put.partition_key == b"lost":
            raise OutcomeUnknown("1 of w=2 nodes holds it", b"id")
        self.puts.append(put)
        return Stored(b"\4", (Ack(1, "disk", False),), 1, 1, bytes(16))


class FakeCluster:
    """A cluster with one table, in which only node a responds."""

    def __init__(self, harness: OneNode, table: FakeTable) -> None:
        self.topology = harness.topology
        self._one = harness
        self._table = table

    async def client(self, credentials: object = None) -> Any:
        table = self._table
        return SimpleNamespace(topology=self.topology, table=lambda name: table, runtime=table)

    async def statuses(self) -> Any:
        answers: dict[str, Any] = {
            "a": self._one.node.status(0),
            "b": NoNodeReachable("Connection refused"),
            "c": NoNodeReachable("no answer within 1.5 s"),
        }
        return self.topology, answers


def send_request(
    target: str,
    harness: OneNode | None = None,
    table: FakeTable | None = None,
    *,
    stopping: bool = False,
    events: tuple[Event, ...] = (),
    **request: Any,
) -> HttpResponse:
    harness = harness or OneNode().connect()
    node = idle_node(harness, stopping=stopping, events=events)
    cluster = cast(Cluster, FakeCluster(harness, table or FakeTable()))
    return ask(AdminPort(node, ADDRESS, cluster), target, **request)


def test_healthy_node_is_live_and_ready() -> None:
    assert send_request("/health/live").json() == {"live": True}
    assert send_request("/health/ready").json() == {"ready": True, "reason": ""}
    assert send_request("/health").json()["node"] == "a"


def test_node_that_cannot_serve_requests_is_live_but_not_ready() -> None:
    for response, reason in (
        (send_request("/health/ready", stopping=True), "stopping"),
        (send_request("/health", OneNode()), "not connected"),
        (send_request("/health/ready", _unwritable_node()), "refuses writes: it burns"),
    ):
        assert response.status == 503
        assert_mentions(response.json()["reason"], reason)
    assert send_request("/health/live", stopping=True).status == 200


def test_machine_that_is_cut_off_is_not_ready_although_its_nodes_reach_each_other() -> None:
    node = OneNode(topology=make_topology(machine_members(2, 2, 2), 3, 8, ENTROPY)).connect(2)
    response = send_request("/health/ready", node)
    assert response.status == 503
    assert_mentions(response.json()["reason"], "other machine")
    assert send_request("/health/ready", node.connect(6)).status == 200


@pytest.mark.parametrize("cores", [(3,), (3, 1)], ids=["alone", "a second one has never started"])
def test_machine_that_owns_everything_needs_no_other_to_be_ready(cores: tuple[int, ...]) -> None:
    topology = make_topology(machine_members(3), 3, 8, ENTROPY)
    node = OneNode(topology=next_epoch(topology, members=machine_members(*cores))).connect(2)
    assert send_request("/health/ready", node).status == 200


def _unwritable_node() -> OneNode:
    harness = OneNode().connect()
    harness.store.buffer.fail("it burns")
    return harness


def test_metrics_format_follows_the_accept_header() -> None:
    plain = send_request("/metrics")
    assert plain.headers["content-type"].startswith("text/plain; version=")
    assert b"kvorum_puts_total 0.0\n" in plain.body
    openmetrics = send_request("/metrics", headers={"accept": "application/openmetrics-text"})
    assert openmetrics.headers["content-type"].startswith("application/openmetrics-text")
    assert openmetrics.body.endswith(b"# EOF\n")


def test_overview_lists_all_nodes_and_the_local_view_of_membership() -> None:
    harness = OneNode()
    harness.node.peer_features.commands[2] = "kvorum serve --name b"
    document = send_request("/api/overview", harness).json()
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


def test_status_endpoint_returns_the_command_line_status_document() -> None:
    document = send_request("/api/status").json()
    assert document["nodes"]["a"]["uptime"] == 0
    assert document["partitions_by_owners_up"][1] == 8


def test_topology_lists_partition_owners_by_member_id() -> None:
    document = send_request("/api/topology").json()
    assert [member["name"] for member in document["members"]] == ["a", "b", "c"]
    assert len(document["partitions"]) == 8
    assert sorted(document["partitions"][0]) == [1, 2, 3]


def test_events_endpoint_can_return_only_events_newer_than_a_given_one() -> None:
    events = tuple(
        Event(number, WALL, number == 2, "peer_lost", {"member": number, "id": b"\1"})
        for number in (1, 2, 3)
    )
    returned_events = send_request("/api/events?after=1", events=events).json()
    assert [event["number"] for event in returned_events] == [2, 3]
    assert returned_events[0]["warning"]
    assert returned_events[0]["detail"] == {"member": 2, "id": "b'\\x01'"}
    assert send_request("/api/events?after=x").json()["code"] == "bad_request"


def test_key_endpoint_returns_siblings_and_context() -> None:
    document = send_request("/api/key?key=alice").json()
    assert document["values"] == [{"text": "book"}, {"base64": "/w=="}]
    assert document["context"] == "AQID"
    assert document["replicas"] == ["a", "b"]


def test_key_endpoint_rejects_a_value_that_is_too_large_to_display() -> None:
    response = send_request("/api/key?key=alice", table=FakeTable(bytes(300_000)))
    assert (response.status, response.json()["code"]) == (413, "too_large")


def test_key_endpoint_writes_with_the_context_of_the_caller() -> None:
    table = FakeTable()
    response = send_request(
        "/api/key", table=table, method="POST", headers=JSON, body=json.dumps(PUT).encode()
    )
    assert response.json()["acks"] == [{"node": "a", "level": "disk", "fallback": False}]
    (put,) = table.puts
    assert (put.partition_key, put.value) == (b"alice", b"book, pen")
    assert (put.context, put.flags) == (b"\1\2\3", 0)


@pytest.mark.parametrize(
    ("headers", "body", "text"),
    [
        ({"content-type": "text/csv"}, json.dumps(PUT), "the content type application/json"),
        ({"sec-fetch-site": "same-origin"}, json.dumps(PUT), "the content type application/json"),
        (JSON, "{", "invalid request body"),
        (JSON, '{"table": "t", "key": "k", "value": "", "if_unchanged": true}', "`context`"),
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
def test_invalid_request_body_is_rejected(headers: dict[str, str], body: str, text: str) -> None:
    table = FakeTable()
    response = send_request(
        "/api/key", table=table, method="POST", headers=headers, body=body.encode("latin-1")
    )
    assert (response.status, response.json()["code"]) == (400, "bad_request")
    assert text.lower() in response.json()["detail"].lower()
    assert table.puts == []


def test_write_accepts_a_missing_context_but_rejects_an_empty_one() -> None:
    table = FakeTable()
    empty = json.dumps({**PUT, "context": ""}).encode()
    response = send_request("/api/key", table=table, method="POST", headers=JSON, body=empty)
    assert (response.status, response.json()["code"]) == (400, "bad_context")
    assert table.puts == []
    unset = json.dumps({name: PUT[name] for name in PUT if name != "context"}).encode()
    send_request("/api/key", table=table, method="POST", headers=JSON, body=unset)
    (put,) = table.puts
    assert (put.context, put.flags) == (b"", READ_FIRST)


@pytest.mark.parametrize("headers", [JSON, {**JSON, "content-length": str(BODY_BYTES_MAX + 1)}])
def test_oversized_body_is_rejected_and_the_connection_closed(
    headers: dict[str, str],
) -> None:
    body = bytes(0 if "content-length" in headers else BODY_BYTES_MAX + 1)
    response = send_request("/api/key", method="POST", headers=headers, body=body)
    assert (response.status, response.json()["code"]) == (413, "too_large")
    assert response.headers["connection"] == "close"


def test_cluster_errors_map_to_http_status_and_error_code() -> None:
    response = send_request("/api/key?key=lost")
    assert (response.status, response.json()["code"]) == (503, "quorum_not_met")
    assert response.headers["content-type"] == "application/problem+json"
    body = json.dumps({**PUT, "key": "lost"}).encode()
    response = send_request("/api/key", method="POST", headers=JSON, body=body)
    assert (response.status, response.json()["code"]) == (504, "outcome_unknown")


def test_requests_for_unknown_resources_or_methods_return_errors() -> None:
    assert send_request("/nothing").json()["code"] == "not_found"
    assert send_request("/api/key").json()["detail"].startswith("the query must include a key")
    response = send_request("/health", method="DELETE")
    assert (response.status, response.json()["code"]) == (405, "method_not_allowed")
    assert "GET" in response.headers["allow"]
    assert send_request("/health/").status == 404, "one is sent elsewhere"
    allowed = send_request("/api/key", method="DELETE").headers["allow"]
    assert {"GET", "POST"} <= set(allowed.split(", "))


@pytest.mark.parametrize(
    ("target", "text"),
    [
        ("/api/key?key=%ff", "the query is not valid UTF-8"),
        ("/api/key?key=%zz", "%zz is not a percent-encoded byte"),
        ("/api/explain?key=a&key=b", "parameter 'key' is given twice"),
        (
            "/api/key?key=a&tabel=b",
            "'tabel' is unknown.*: key, table, ",
        ),
        ("/api/status?nodes=a", "parameter 'nodes' is unknown; supported parameters: none"),
        ("/api/events?after=-1", "after=-1: expected a whole number from 0"),
    ],
)
def test_invalid_query_string_is_rejected(target: str, text: str) -> None:
    response = send_request(target)
    assert (response.status, response.json()["code"]) == (400, "bad_request")
    assert re.search(text, response.json()["detail"])


def test_errors_are_returned_as_problem_json_with_an_error_code() -> None:
    for error, status, code in (
        (QuorumNotMet("it failed"), 503, "quorum_not_met"),
        (InUse("it failed"), 400, "bad_request"),
        (Refused("it failed"), 500, "failed"),
    ):
        response = answer_problem(problem_of(error))
        assert (response.status, json.loads(response.body)["code"]) == (status, code)


def test_bytes_are_decoded_from_text_hex_or_base64() -> None:
    assert decoded("ü", "text", "key") == "ü".encode()
    assert decoded("00ff", "hex", "key") == b"\0\xff"
    assert decoded("AP8=", "base64", "key") == b"\0\xff"
    with pytest.raises(BadRequest, match="key is not valid hex"):
        decoded("x", "hex", "key")


def test_options_request_lists_allowed_methods() -> None:
    for path, methods in (
        ("/health/live", "GET, HEAD, OPTIONS"),
        ("*", "GET, HEAD, OPTIONS, POST"),
    ):
        response = send_request(path, method="OPTIONS")
        assert (response.status, response.headers["allow"], response.body) == (204, methods, b"")
    assert send_request("/nothing", method="OPTIONS").status == 404


def test_liveness_probe_does_not_wait_for_other_requests() -> None:
    """A liveness probe that queued behind hundreds of metrics requests would get
    the node killed.
    """
    port = AdminPort(idle_node(OneNode().connect()), ADDRESS)
    asyncio.run(port._start_lock.acquire())
    assert ask(port, "/health/live").status == 200
