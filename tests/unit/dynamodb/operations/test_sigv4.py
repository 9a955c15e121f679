"""Tests for authentication and authorization of requests that botocore signs with SigV4."""

import json
import time
from base64 import b64encode
from typing import Any
from unittest.mock import Mock

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from kvorum.api.http.basic_auth import admit
from kvorum.api.http.errors import HttpProblem
from kvorum.model.users import MONITOR, AccessLevel, AclRegister, key_of
from kvorum.protocol.connections.authorization import Access
from kvorum.protocol.request_handlers import NO_RIGHT
from tests.support.fakes.dynamodb import DynamoNode, table
from tests.support.fakes.http_node import FakeTransport
from tests.support.fakes.recording import OneNode

SECRET = b"secret"
TABLE = table("carts", "id")
ITEM = {"TableName": "carts", "Item": {"id": {"S": "a"}}}
KEY = {"TableName": "carts", "Key": {"id": {"S": "a"}}}
RIGHTS = {"ann": ("dynamodb.*", AccessLevel.ADMIN), "bob": ("dynamodb.carts", AccessLevel.READ)}


class SecureNode(DynamoNode):
    """A node that requires authentication and has the users listed in ``RIGHTS``."""

    def __init__(self) -> None:
        super().__init__()
        node = self.one.node
        node.tables.learn([], [AclRegister(name, "", 1, 1, 1) for name in RIGHTS])
        node.tables.learn(
            [],
            [AclRegister(name, tables, 1, level=level) for name, (tables, level) in RIGHTS.items()],
        )
        self.one.env.wall = int(time.time() * 1_000_000)
        self.driver.accepted.access = Access(node, (SECRET,), is_required=True)
        self.open_port()

    def signed(self, login: str, operation: str, body: dict[str, Any], key: str = "") -> Any:
        """Sign and send a request as ``login``, with ``key`` if given, and return the response."""
        user, _, serial = login.partition(".")
        credentials = Credentials(login, key or key_of(SECRET, user, int(serial)))
        headers = {"X-Amz-Target": f"DynamoDB_20120810.{operation}"}
        signed = AWSRequest("POST", "http://localhost/", headers, json.dumps(body).encode())
        SigV4Auth(credentials, "dynamodb", "eu-west-1").add_auth(signed)
        sent = {name.replace("-", "_"): value for name, value in signed.headers.items()}
        sent.pop("X_Amz_Target")
        return self.call(operation, signed.data, **sent)


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> SecureNode:
    def info(transport: FakeTransport, name: str, default: Any = None) -> Any:
        return {"peername": ("127.0.0.1", 1), "node": ""}.get(name, default)

    monkeypatch.setattr(FakeTransport, "get_extra_info", info)
    return SecureNode()


def test_signed_requests_are_authorized_by_user_permissions(node: SecureNode) -> None:
    assert node.signed("bob.1", "CreateTable", TABLE).status == 400
    assert node.signed("ann.1", "CreateTable", TABLE).status == 200
    assert node.signed("ann.1", "PutItem", ITEM).body == b"{}"
    assert node.signed("bob.1", "GetItem", KEY).json() == {"Item": ITEM["Item"]}
    refused = node.signed("bob.1", "PutItem", ITEM).json()
    assert refused["__type"].endswith("#AccessDeniedException")
    assert "kvorum user set bob --write dynamodb.carts" in refused["message"]
    write = {"Statement": "DELETE FROM carts WHERE id = 'a'"}
    assert b"AccessDenied" in node.signed("bob.1", "ExecuteStatement", write).body
    batch = {"RequestItems": {"carts": [{"PutRequest": {"Item": ITEM["Item"]}}]}}
    assert b"AccessDenied" in node.signed("bob.1", "BatchWriteItem", batch).body
    assert node.signed("bob.1", "ListTables", {}).json() == {"TableNames": ["carts"]}
    node.one.node.tables.learn([], [AclRegister("bob", MONITOR, 1, level=AccessLevel.READ)])
    assert node.signed("bob.1", "ListTables", {}).body == b'{"TableNames":["carts"]}'


def test_node_without_the_user_list_responds_with_503_on_both_apis(node: SecureNode) -> None:
    access = Access(OneNode(adopts=False).node, (SECRET,), is_required=True)
    node.driver.accepted.access = access
    node.open_port()
    assert node.signed("ann.1", "ListTables", {}).status == 503
    # A signature does not show the salt, so the node cannot tell a wrong key from a new one.
    assert node.signed("ann.1", "ListTables", {}, key="wrong").status == 503
    assert node.signed("AKIAEXAMPLE.1", "ListTables", {}, key="wrong").status == 400
    header = b"Basic " + b64encode(f"ann.1:{key_of(SECRET, 'ann', 1)}".encode())
    with pytest.raises(HttpProblem) as refused:
        admit(access, Mock(), {b"authorization": header}, NO_RIGHT)
    assert refused.value.code == "overloaded"


def test_request_without_a_valid_signature_is_rejected(node: SecureNode) -> None:
    large = {"TableName": "carts", "Item": {"id": {"S": "x" * (1 << 21)}}}
    responses = [
        ("MissingAuthenticationToken", node.call("ListTables", b"{}")),
        ("IncompleteSignature", node.call("ListTables", b"{}", Authorization="AWS4-HMAC-SHA256 x")),
        ("UnrecognizedClient", node.signed("ann.1", "ListTables", {}, key="wrong")),
        ("UnrecognizedClient", node.signed("ann.2", "ListTables", {})),
        ("UnrecognizedClient", node.signed("eve.1", "PutItem", large)),
    ]
    node.pass_time(1_000_000_000)
    responses.append(("InvalidSignature", node.signed("ann.1", "ListTables", {})))
    for name, response in responses:
        assert response.status == 400
        assert f"#{name}Exception".encode() in response.body
    assert b"Signature expired" in responses[-1][1].body
