"""A single node with users, whose native and HTTP ports work without sockets."""

import json
from base64 import b64encode
from types import SimpleNamespace
from typing import Any, cast

from kvorum.base.config import NodeConfig
from kvorum.dynamodb.server.runtime import add_native_port
from kvorum.model.users import OWNER, SALT_BYTES, key_of
from kvorum.protocol.connections.authorization import Access
from kvorum.server.net.connection import Listener
from kvorum.wire.client_frames import DEFAULT, READ_FIRST, get_frame, put_frame
from kvorum.wire.codec import decode_control, decode_reply, encode
from kvorum.wire.framing import CONTROL, FrameReader
from kvorum.wire.messages import ROLE_CLIENT, Hello, Message
from kvorum.wire.messages.dynamodb import DynamoQuery
from kvorum.wire.messages.user_admin import UserAnswer, UserChange
from tests.support.fakes.http_node import Client, FakeTransport, HttpNode
from tests.support.fakes.recording import outcome_of

SECRET = b"secret"
SALT = 0x5A175A17  # Of every key that a ``SecureNode`` issues.
CERTIFICATE = b"the node's certificate"


def login(user: str) -> tuple[str, str]:
    """Return the name and the secret of a user's first key."""
    if user == OWNER:
        return user, key_of(SECRET, user, 0)
    return (f"{user}.1", key_of(SECRET, user, 1, SALT)) if user else ("", "")


def basic(user: str) -> str:
    """Return a user's Authorization header."""
    return "Basic " + b64encode(":".join(login(user)).encode()).decode()


def _use_tls(transport: FakeTransport, host: str) -> None:
    details = {"peername": (host, 5), "node": "", "own_certificate": CERTIFICATE}
    cast(Any, transport).get_extra_info = details.get


class NativeClient:
    """A connection to the native port. ``reply`` is the response to its handshake."""

    def __init__(
        self, node: "SecureNode", user: str, host: str, software: str, **hello: Any
    ) -> None:
        """``hello`` replaces fields of the handshake, such as the key."""
        self._node = node
        self.transport = FakeTransport()
        _use_tls(self.transport, host)
        self.connection = node.listener.accept()
        self.connection.connection_made(cast(Any, self.transport))
        name, key = login(user)
        cluster = node.one.node.ring.cluster_id
        fields: dict[str, Any] = {"user": name, "key": key} | hello
        self.send(Hello(1, 1, ROLE_CLIENT, cluster, 0, 0, None, 0, software, **fields))
        self.reply = decode_reply(self._payloads()[0])

    def send(self, request: Message | bytes) -> "NativeClient":
        self.connection.data_received(request if isinstance(request, bytes) else encode(request))
        self._node.driver.end()
        return self

    def _payloads(self) -> list[bytes]:
        written, self.transport.written = self.transport.written, b""
        reader = FrameReader()
        reader.payload_bytes_max = 1 << 30
        return reader.feed(written)

    def take(self) -> list[Any]:
        """Return and clear the responses received so far."""
        return [
            decode_control(one) if one[0] == CONTROL else outcome_of(one)
            for one in self._payloads()
        ]

    def ask(self, request: Message | bytes) -> Any:
        """Send a request, and let time pass until its response arrives."""
        self.send(request)
        for _ in range(30_000):
            if self.transport.written:
                break
            self._node.advance(1000)
        (response,) = self.take()
        return response

    def get(self, table: bytes, key: bytes, flags: int = 0) -> Any:
        return self.ask(get_frame(1, flags, table, key, b"", 0, DEFAULT))

    def set(
        self, table: bytes, key: bytes, value: bytes, sort_key: bytes = b"", flags: int = 0
    ) -> Any:
        node = self._node.one.node
        record = table, key, sort_key, b"", value, b""
        put_id = node.env.entropy(8), 1, node.handshakes.steady, 1
        return self.ask(put_frame(1, READ_FIRST | flags, *record, *put_id, 0, DEFAULT, DEFAULT, 0))

    def dynamodb(self, operation: str, **request: Any) -> Any:
        """Return the body of a DynamoDB response, or the node's refusal."""
        response = self.ask(DynamoQuery(1, operation, json.dumps(request).encode()))
        return json.loads(response.body) if hasattr(response, "body") else response


class SecureNode(HttpNode):
    """Also accepts clients without credentials, like a node that is being switched to TLS."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(config=NodeConfig(**settings))
        env, salt = cast(Any, self.one.node.env), SALT.to_bytes(SALT_BYTES)
        entropy = env.entropy
        env.entropy = lambda size: salt if size == SALT_BYTES else entropy(size)
        self.listener = Listener(cast(Any, self.driver), self.one.config)
        self.access = Access(self.one.node, (SECRET,), is_required=False)
        self.listener.access = self.api.access = self.access
        self.driver.accepted = SimpleNamespace(access=self.access)
        add_native_port(cast(Any, self.driver))

    def change_user(self, name: str, rights: dict[str, int], what: str = "add") -> None:
        owner = self.native(OWNER)
        response = owner.ask(UserChange(1, name, what, list(rights.items())))
        assert isinstance(response, UserAnswer), response
        owner.connection.end()

    def native(
        self, user: str = "", host: str = "127.0.0.1", software: str = "", **hello: Any
    ) -> NativeClient:
        return NativeClient(self, user, host, software, **hello)

    def load_secrets(self, *secrets: bytes) -> None:
        """Act as if the cluster file had been replaced. The newest secret comes first."""
        self.access.renew(secrets, b"")
        self.listener.review_key_proofs()

    def client(self) -> Client:
        client = super().client()
        _use_tls(client.transport, "127.0.0.1")
        return client

    def advance(self, microseconds: int) -> None:
        self.one.end_turn().advance(microseconds)
        for seconds in sorted({timer.seconds for timer in self.driver.loop.timers}):
            if seconds * 1_000_000 <= microseconds:
                self.driver.loop.ring(seconds)
        self.driver.end()

    def reports(self, event: str) -> list[dict[str, Any]]:
        return [detail for name, detail in self.one.env.reported if name == event]
