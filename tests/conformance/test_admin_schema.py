"""Checks that the admin port conforms to its OpenAPI document.

Schemathesis generates the requests, as in ``test_http_schema.py``. Every response must match a
documented status, content type and schema, invalid requests must be rejected, and status 500 must
never occur. A separate test covers the fields that appear only after certain events.
"""

from pathlib import Path
from typing import Any

import pytest

from kvorum.api.admin.routes import openapi
from kvorum.client.net.addresses import Address
from tests.support.processes.cluster import running_cluster
from tests.support.processes.http import ask
from tests.support.schemas import check_answer, run_schemathesis
from tests.support.waiting import wait_until

OPERATIONS = 31


@pytest.mark.long
def test_admin_port_conforms_to_its_openapi_document(tmp_path: Path) -> None:
    with running_cluster(nodes=1, admin=True) as cluster:
        node = cluster.processes["a"]
        run_schemathesis(f"http://{node.admin}/openapi.json", OPERATIONS, tmp_path)
        assert node.running
        assert "admin_failed" not in node.log_tail()
        assert "Traceback" not in node.log.read_text()


@pytest.mark.long
def test_responses_of_a_degraded_cluster_match_the_schema() -> None:
    """The cluster has siblings, a tombstone, binary values, a dead node, and hints
    for that node.
    """
    with running_cluster(nodes=4, admin=True) as cluster:
        admin = cluster.processes["a"].admin
        document = _json(admin, "/openapi.json")

        def checked(path: str, query: str = "") -> Any:
            body = _json(admin, path + query)
            check_answer(document, path, body)
            return body

        with cluster.connect("a") as client:
            rows = client.table("default")
            rows.put("alice", b"book")
            rows.put("alice", b"\xff", context=None)
            rows.delete("gone")
            rows.put("gone", b"pen", ttl_seconds=3600)
            client.create_table("carts", resolution="map")
            client.maps("carts")["alice"].update({"book": 1, "pen": 2})
            client.maps("carts").follow("search").close()
        cluster.processes["d"].kill()
        wait_until(lambda: not _is_responding(admin, "d"), "d is dead, and shown as alive")
        with cluster.connect("a") as client:
            client.table("default").put_many([(f"key {number}", b"book") for number in range(40)])
        assert len(checked("/api/key", "?key=alice")["values"]) == 2
        assert len(checked("/api/records", "?key=alice")["records"][0]["values"]) == 2
        assert checked("/api/key", "?key=alice&table=carts")["elements"] == {"book": 1, "pen": 2}
        (cart,) = checked("/api/records", "?key=alice&table=carts")["records"]
        assert (cart["merges"], cart["values"][0]["value"]) == (
            True,
            {"text": '{"book":1,"pen":2}'},
        )
        assert checked("/api/keys", "?prefix=key")["keys"]
        # The owners of a key depend on the random cluster id, so the dead node d may be one of
        # them.
        replicas = checked("/api/explain", "?key=alice")["replicas"]
        assert {len(replica["values"]) for replica in replicas if not replica["text"]} == {2}
        assert any(checked("/api/explain", f"?key=key%20{number}")["hints"] for number in range(40))
        assert not checked("/api/status")["nodes"]["d"]["answers"]
        # A node's status is cached briefly, so it may not include the latest puts yet.
        wait_until(lambda: checked("/api/status")["nodes"]["a"]["operations"], "a counted nothing")
        assert not checked("/api/overview")["nodes"]["d"]["answers"]
        assert checked("/api/events")
        assert "d" in checked("/api/top", "?seconds=1")["missing"]
        assert checked("/api/history")["without"]
        wait_until(lambda: checked("/api/repairs")["owed"], "hints are kept, and not shown")
        for path in (
            "/health",
            "/health/live",
            "/health/ready",
            "/api/about",
            "/api/topology",
            "/api/tables",
            "/api/consumers",
        ):
            assert checked(path)


def _json(admin: Address | None, path: str) -> Any:
    response = ask(admin, path)
    assert response.status == 200, response
    return response.json()


def _is_responding(admin: Address | None, name: str) -> bool:
    return bool(_json(admin, "/api/overview")["nodes"][name]["answers"])


@pytest.mark.parametrize("schema", openapi("kvorum 1")["components"]["schemas"])
def test_every_object_schema_restricts_additional_properties(schema: str) -> None:
    """Every object schema must either forbid additional properties or specify their type."""
    root = openapi("kvorum 1")["components"]["schemas"][schema]
    pending = [root]
    objects = 0
    while pending:
        subschema = pending.pop()
        if subschema.get("type") == "object":
            objects += 1
            assert subschema["additionalProperties"] is False or subschema["additionalProperties"]
            pending += subschema.get("properties", {}).values()
        pending += [subschema["items"]] if subschema.get("items") else subschema.get("oneOf", [])
    assert objects
