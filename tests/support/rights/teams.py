"""A secure node with two teams, and a connection of each user to each port.

The users of the first team have rights to ``shop.*`` and ``dynamodb.shop.*``. The other team has
tables whose public or internal names resemble these patterns, and whose records contain ``SECRET``.
"""

import json
import socket
import ssl
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPSConnection
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

import kvorum
from kvorum.cli.cluster.certificates import make_file
from kvorum.client.net.credentials import format_connection_url, read_ca
from kvorum.errors import NOT_ALLOWED
from kvorum.model.consumers import ConsumerId
from kvorum.model.quorum import KNOWN_RESOLUTIONS
from kvorum.model.tables import CONSUMERS, DEAD_LETTERS, LEASES
from kvorum.triggers.api import run_trigger
from kvorum.wire.codec import decode_control, decode_reply, encode
from kvorum.wire.framing import CONTROL, GET_OK, FrameReader
from kvorum.wire.messages import ROLE_CLIENT, ControlRefused, Hello, Message, Reject, TableQuery
from kvorum.wire.messages.consumers import ConsumerOpen
from kvorum.wire.messages.dynamodb import DynamoAnswer, DynamoQuery
from tests.support.fakes.dynamodb import index
from tests.support.fakes.dynamodb import table as table_definition
from tests.support.fakes.vectors import numbers, vector_index
from tests.support.processes.cluster import ON_DISK, RunningCluster, running_cluster
from tests.support.rights.case import Response, Result

SECRET = "salary"
STATE = dict.fromkeys((CONSUMERS, LEASES, DEAD_LETTERS), "write")
RIGHTS = {
    "nobody": STATE,
    "monitor": STATE | {"@monitor": "read"},
    **{
        level: STATE | {"shop.*": level, "dynamodb.shop.*": level}
        for level in ("read", "write", "admin")
    },
    "root": {"*": "admin"},
}
_numbers = count(1)


class Table(NamedTuple):
    name: str
    id: bytes  # For a DynamoDB table, the id of its storage table.
    is_own: bool = False  # Whether it belongs to the first team.

    @property
    def short_name(self) -> str:
        """The name in the DynamoDB API."""
        return self.name.removeprefix("dynamodb.")

    @property
    def receipts(self) -> str:
        """The name of an internal table of the consumer "copy"."""
        return ConsumerId(self.id, "copy", 0).receipts_table

    def new_name(self) -> str:
        """Return an unused name that belongs to the same team."""
        is_storage = self.name.startswith("dynamodb.shop.") and self.name.count(".") == 2
        if self.is_own or is_storage:  # For a storage table, this is the name of a further index.
            return f"{self.name}.{100 + next(_numbers)}"
        return f"{'dynamodb.' * self.name.startswith('dynamodb')}shop-{next(_numbers)}"


class User:
    """One user's credentials and connections. The user "anonymous" has no credentials."""

    def __init__(self, cluster: RunningCluster, name: str, key: str, stack: ExitStack) -> None:
        self.node = cluster.processes["a"]
        self.login, self.key = f"{name}.1" if key else "", key
        ca = b"".join(read_ca(cluster.secure))
        self.url = format_connection_url(self.node.address, ca, self.login, key)
        self._tls = ssl.create_default_context(cadata=ca)
        self._stack = stack
        self._ports: dict[str, HTTPSConnection] = {}
        host, port = self.node.address.split(":")
        plain = socket.create_connection((host, int(port)))
        self._socket = stack.enter_context(self._tls.wrap_socket(plain, server_hostname=host))
        self._reader = FrameReader()
        self._reader.payload_bytes_max = 1 << 30
        hello = Hello(1, 1, ROLE_CLIENT, user=self.login, key=key, resolutions=KNOWN_RESOLUTIONS)
        self._is_rejected = isinstance(decode_reply(self._exchange(hello)), Reject)
        self.client: Any = stack.enter_context(kvorum.connect(self.url)) if key else None

    def _exchange(self, message: Message) -> bytes:
        self._socket.sendall(encode(message))
        while not (payloads := self._reader.feed(data := self._socket.recv(1 << 16))):
            assert data, "the node has closed the connection"
        (payload,) = payloads
        return payload

    def send(self, message: Message) -> Response:
        """Send a control message to the native port."""
        if self._is_rejected:
            return Response(Result.DENIED, b"")
        payload = self._exchange(message)
        if payload[0] != CONTROL:
            return Response(Result.SERVED if payload[0] == GET_OK else Result.FAILED, payload)
        response = decode_control(payload)
        if isinstance(response, DynamoAnswer):
            return dynamodb_response(response.status, response.body)
        if not isinstance(response, ControlRefused):
            return Response(Result.SERVED, payload, response)
        return Response(Result.DENIED if response.code == NOT_ALLOWED else Result.FAILED, payload)

    def dynamodb(self, operation: str, request: dict[str, Any]) -> Response:
        """Run a DynamoDB operation through the native port."""
        return self.send(DynamoQuery(1, operation, json.dumps(request).encode()))

    def http(
        self, port: str, method: str, target: str, body: Any = None, **headers: str
    ) -> tuple[int, bytes]:
        """Send a request to the port "http", "admin" or "dynamodb"."""
        if port not in self._ports:
            connection = HTTPSConnection(str(getattr(self.node, port)), context=self._tls)
            self._ports[port] = self._stack.enter_context(closing(connection))
        if self.key and port != "dynamodb":
            headers["Authorization"] = (
                "Basic " + b64encode(f"{self.login}:{self.key}".encode()).decode()
            )
        if isinstance(body, dict):
            body, headers["Content-Type"] = json.dumps(body), "application/json"
        self._ports[port].request(method, target, body, headers)
        response = self._ports[port].getresponse()
        return response.status, response.read()

    def disconnect_http(self) -> None:
        """Close the HTTP connections, which the node would otherwise close when they are idle."""
        for connection in self._ports.values():
            connection.close()


def dynamodb_response(status: int, body: bytes) -> Response:
    """Classify a response. Batches of statements report errors with the status 200."""
    if b"AccessDenied" in body or b"MissingAuthenticationToken" in body:
        return Response(Result.DENIED, body)
    is_served = status == 200 and b'"Error"' not in body
    return Response(Result.SERVED if is_served else Result.FAILED, body, json.loads(body or "{}"))


def _fail(change: object) -> None:
    raise ValueError("the change becomes a dead letter")


def definition_of(name: str) -> dict[str, Any]:
    """Return the CreateTable request for a DynamoDB table with indexes and a stream."""
    return table_definition(
        name,
        "id at",
        "note",
        GlobalSecondaryIndexes=[index("notes", "note")],
        VectorIndexes=[vector_index()],
        StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"},
    )


def disposable(root: User, table: Table) -> str:
    """Return the name of a table to drop: a new one for the first team, and otherwise ``table``."""
    if not table.is_own:
        return table.name
    name = table.new_name()
    if name.startswith("dynamodb."):
        root.dynamodb("CreateTable", table_definition(name.removeprefix("dynamodb."), "id"))
    else:
        root.client.create_table(name)
    return name


def with_record(root: User, table: Table) -> None:
    """Give the first team's table the record "w", which calls may change or delete."""
    if table.is_own:
        root.client.table(table.name).set("w", b"1")


class Teams:
    def __init__(self, cluster: RunningCluster, stack: ExitStack) -> None:
        with cluster.connect() as owner:
            keys = {
                name: owner.change_user(name, "add", rights=rights).key
                for name, rights in RIGHTS.items()
            }
        keys["anonymous"] = ""
        self.users = {name: User(cluster, name, key, stack) for name, key in keys.items()}
        self.root = self.users["root"]
        # The first table of each list belongs to the first team.
        self.dynamodb_tables = [
            self._dynamodb_table(name) for name in ("shop.orders", "shop", "shopping")
        ]
        self.native_tables = [
            self._native_table(name)
            for name in ("shop.orders", "shop", "shopping", "shop.restoring-0123456789abcdef")
        ]
        storage = self.root.dynamodb("DescribeKeys", {"TableName": "shop"}).document["Storage"]
        self.native_tables += map(self.existing, (storage, f"{storage}.1", "dynamodb"))
        for table in self.native_tables:
            self.root.send(ConsumerOpen(1, table.id, "copy", True))
        for name in ("shop.orders", "shop"):
            run_trigger(
                self.root.client.table(name), "mail", _fail, until_idle=True, retry_for_seconds=0.01
            )

    def existing(self, name: str) -> Table:
        (settings,) = self.root.send(TableQuery(1, name)).document.tables
        return Table(name, settings.id)

    def _native_table(self, name: str) -> Table:
        is_own = name == "shop.orders"
        text = "book" if is_own else SECRET
        self.root.client.create_table(name, resolution="atomic")
        self.root.client.table(name).set_many(
            {key: text.encode() for key in ("k", text, ("k", "1"), ("k", f"2{text}"))}
        )
        return self.existing(name)._replace(is_own=is_own)

    def _dynamodb_table(self, name: str) -> Table:
        is_own = name == "shop.orders"
        text = "book" if is_own else SECRET
        definition = definition_of(name) | {"Tags": [{"Key": "tag", "Value": text}]}
        assert self.root.dynamodb("CreateTable", definition).result is Result.SERVED
        for key, at in (("k", "1"), ("k", "2"), (text, "1")):
            item = {"id": {"S": key}, "at": {"S": at}, "note": {"S": "n"}, "text": {"S": text}}
            item["vector"] = {"L": numbers([1, 2])}
            written = self.root.dynamodb("PutItem", {"TableName": name, "Item": item})
            assert written.result is Result.SERVED
        storage = self.root.dynamodb("DescribeKeys", {"TableName": name}).document["Storage"]
        return Table(f"dynamodb.{name}", self.existing(storage).id, is_own)


@contextmanager
def two_teams(folder: Path) -> Iterator[Teams]:
    make_file(file := str(folder / "cluster.pem"))
    ports = {"admin": True, "http": True, "dynamodb": True}
    with (
        running_cluster(1, ON_DISK, partitions=4, secure=file, **ports) as cluster,
        ExitStack() as stack,
    ):
        yield Teams(cluster, stack)
