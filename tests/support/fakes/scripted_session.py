"""Runs a client session without sockets or a real clock. The test plays the nodes.

``ScriptedIoAdapter`` records the session's I/O. The test lets connections succeed or fail, reads
the requests that were sent on them, and chooses the responses.
"""

from typing import Any

from msgspec.structs import replace

from kvorum.client.arguments import PutOptions
from kvorum.client.core.connection_pool import IoAdapter
from kvorum.client.core.session import ClientSession
from kvorum.client.net.addresses import Address
from kvorum.client.ops.requests import Get, Put, Request, make_get, make_put
from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import encode_topology
from kvorum.model.key_hashing import engine_key
from kvorum.model.records.record import pack_value
from kvorum.model.tables import DEFAULT_TABLE_ID, TableSettings
from kvorum.wire.client_frames import (
    FOUND,
    GET_HEAD_BYTES,
    PUT_HEAD_BYTES,
    get_ok_frame,
    pack_ack,
    put_ok_frame,
    refused_frame,
    unknown_frame,
    unpack_get,
    unpack_put,
)
from kvorum.wire.codec import decode_control, encode
from kvorum.wire.framing import CONTROL, GET, PUT
from kvorum.wire.messages import (
    Message,
    StoreStart,
    TableAnswer,
    TableQuery,
    TopologyAnswer,
    TopologyQuery,
    Welcome,
)
from kvorum.wire.put_deadlines import lifetime_of
from tests.support.fakes.announcements import announce_all
from tests.support.members import some_topology

CLUSTER_ID = b"cluster1"
CLIENT_ID = b"client-1"
SECOND = 1_000_000


class DecodedRequest:
    """A get or put request, decoded as a node would decode it."""

    def __init__(self, payload: bytes) -> None:
        self.kind = payload[0]
        self.flags = payload[1]
        if self.kind == PUT:
            (
                _,
                _,
                key_length,
                self.number,
                self.w,
                self.durability,
                self.sloppy,
                type_length,
                sort_length,
                self.again,
                context_length,
                self.table,
                self.client,
                self.counter,
                self.first_sent,
                self.lowest_open,
                self.ttl,
            ) = unpack_put(payload, 0)
            code, self.again = divmod(self.again, 256)
            self.expiry = code and self.first_sent + lifetime_of(code)
            at = PUT_HEAD_BYTES
        else:
            _, _, key_length, self.number, self.r, self.sloppy, sort_length, self.table = (
                unpack_get(payload, 0)
            )
            at = GET_HEAD_BYTES
            context_length = type_length = 0
        self.key = payload[at : at + key_length]
        at += key_length
        self.sort_key = payload[at : at + sort_length]
        at += sort_length
        self.context = payload[at : at + context_length]
        at += context_length
        self.content_type = payload[at : at + type_length]
        self.value = payload[at + type_length :]


class ScriptedIoAdapter(IoAdapter):
    """Three nodes, a, b and c, at ports 7401 to 7403, played by the test.

    The session starts with the addresses of the first ``given`` nodes.
    """

    def __init__(self, given: int = 3, n: int = 3) -> None:
        self.now = 100 * SECOND
        self.ports: dict[int, int] = {}  # The port of each open channel.
        self.unread: dict[int, list[bytes]] = {}
        self.turns: list[int] = []  # The ``turn`` argument of each call of ``open``.
        # The channels for which the session asked to try the next address.
        self.hurried: list[int] = []
        self.topology = some_topology(3, n, partitions=8)
        self.ring = Ring(self.topology)
        self.addresses = [Address("127.0.0.1", 7401 + index) for index in range(3)]
        self.session = ClientSession(self, self.addresses[:given], CLIENT_ID)

    # Methods that the session calls.

    def open(self, channel: int, address: Address, turn: int) -> None:
        self.turns.append(turn)
        self.ports[channel] = address.port
        self.unread[channel] = []

    def send(self, channel: int, frame: bytes) -> None:
        self.unread[channel].append(frame[4:])

    def try_next_address(self, channel: int) -> None:
        self.hurried.append(channel)

    def close(self, channel: int) -> None:
        del self.ports[channel]

    # Methods that the test calls.

    def channel(self, member: int) -> int:
        """Return the open channel to a member, or the older one if it is being replaced."""
        channels = self.channels(member)
        assert channels, f"no connection to member {member} is open"
        return channels[0]

    def channels(self, member: int) -> list[int]:
        return [channel for channel, port in self.ports.items() if port == 7400 + member]

    def is_open(self, member: int) -> bool:
        return 7400 + member in self.ports.values()

    def welcome(
        self,
        at: int,
        nonce: bytes = b"nonce",
        steady: int = 0,
        without: type[Message] | None = None,
        **changes: Any,
    ) -> None:
        """Complete the handshake on the newest connection to member ``at``.

        The member handles all messages except ``without``.
        """
        channel = self.channels(at)[-1]
        self.session.on_opened(channel)
        self.unread[channel].pop(0)
        fields: dict[str, Any] = {
            "version": 1,
            "cluster_id": CLUSTER_ID,
            "member": at,
            "name": "abc"[at - 1],
            "start": StoreStart(bytes([at]) * 8, 1, nonce),
            "wall": 0,
            "topology_epoch": self.topology.epoch,
            "frame_bytes_max": 1 << 20,
            "retry_window": 60 * SECOND,
            "steady": steady,
        }
        welcome = replace(announce_all(Welcome(**fields), without), **changes)
        self.session.on_received(channel, encode(welcome))

    def connect_all(self, **changes: Any) -> None:
        """Start the session, connect it to all nodes, and send it the topology."""
        self.session.start()
        self.welcome(1, **changes)
        self.tell_topology(1)
        self.welcome(2, **changes)
        self.welcome(3, **changes)

    def connect_alone(self) -> None:
        """Connect the session to a cluster that consists only of the first node."""
        self.topology = some_topology(1, 1, partitions=8)
        self.ring = Ring(self.topology)
        self.session.start()
        self.welcome(1)
        self.tell_topology(1)

    def tell_topology(self, member: int) -> None:
        """Respond to the topology request that the session sent to ``member``."""
        question = self.questions(member)[0]
        assert isinstance(question, TopologyQuery)
        document = encode_topology(self.topology)
        self.deliver(member, encode(TopologyAnswer(question.request, document)))

    def deliver(self, member: int, frame: bytes) -> None:
        self.session.on_received(self.channel(member), frame)

    def lose(self, member: int, cause: str = "it closed the connection") -> None:
        channel = self.channel(member)
        del self.ports[channel]
        self.session.on_closed(channel, cause)

    def refuse(self, member: int) -> None:
        """Refuse the newest connection to the member, as if nothing listened at its address."""
        channel = self.channels(member)[-1]
        del self.ports[channel]
        self.session.on_closed(channel, "Connection refused", True)

    def questions(self, member: int) -> list[Message]:
        """Return and clear the control messages that were sent to a member."""
        unread = self.unread[self.channel(member)]
        taken = [decode_control(payload) for payload in unread if payload[0] == CONTROL]
        unread[:] = [payload for payload in unread if payload[0] != CONTROL]
        return taken

    def one_question(self) -> tuple[int, Any]:
        """Take the only pending control message, and return its recipient and the message."""
        connected = [member for member in (1, 2, 3) if self.is_open(member)]
        messages = [(member, message) for member in connected for message in self.questions(member)]
        assert len(messages) == 1, f"expected one control message, but there are {len(messages)}"
        return messages[0]

    def tell_table(self, table: TableSettings) -> None:
        """Respond to the session's request for a table's settings."""
        member, question = self.one_question()
        assert isinstance(question, TableQuery)
        self.reply(member, TableAnswer(question.request, [table]))

    def asked(self, member: int) -> list[DecodedRequest]:
        """Return and clear the gets and puts that were sent to a member."""
        if not self.is_open(member):
            return []
        unread = self.unread[self.channel(member)]
        taken = [DecodedRequest(payload) for payload in unread if payload[0] in (GET, PUT)]
        unread[:] = [payload for payload in unread if payload[0] not in (GET, PUT)]
        return taken

    def one_asked(self, member: int) -> DecodedRequest:
        taken = self.asked(member)
        assert len(taken) == 1, f"{len(taken)} requests have arrived at member {member}"
        return taken[0]

    def pass_time(self, microseconds: int) -> None:
        """Advance the clock, and run the session at each of its deadlines."""
        end = self.now + microseconds
        in_place = 0
        while 0 <= self.session.next_deadline() <= end:
            deadline = self.session.next_deadline()
            in_place = 0 if deadline > self.now else in_place + 1
            assert in_place < 10, "the session keeps setting deadlines that are already due"
            self.now = max(self.now, deadline)
            self.session.advance()
        self.now = end

    def owners_of(self, key: bytes, table: bytes = DEFAULT_TABLE_ID) -> tuple[int, ...]:
        return self.ring.owners_of_engine_key(engine_key(self.ring.hash_key, table, key, b""))

    def get(self, key: str = "alice", table: str = "default") -> Get:
        request = make_get(table, key, b"", None, None)
        self.session.submit(request)
        return request

    def put(self, key: str = "alice", value: bytes = b"book", retry: bool = False) -> Put:
        request = make_put("default", key, value, options=PutOptions(retry=retry))
        self.session.submit(request)
        return request

    def submitted(self, request: Any) -> Any:
        self.session.submit(request)
        return request

    def confirm(self, member: int, asked: DecodedRequest, context: bytes = b"context") -> None:
        acks = pack_ack(member, 2, 0)
        self.deliver(member, put_ok_frame(asked.number, member, 2, acks, context))

    def show(
        self, member: int, asked: DecodedRequest, values: list[bytes], put_id: bytes = b"p" * 16
    ) -> None:
        encoded = [
            pack_value(bytes([index + 1]) * 16, 7, 0, put_id, False, b"", value)
            for index, value in enumerate(values)
        ]
        frame = get_ok_frame(
            asked.number,
            FOUND if values else 0,
            member,
            bytes([member, 0]),
            b"context",
            len(encoded),
            b"".join(encoded),
        )
        self.deliver(member, frame)

    def refuse_request(self, member: int, number: int, code: int, text: str = "no") -> None:
        self.deliver(member, refused_frame(number, code, text))

    def doubt(self, member: int, number: int) -> None:
        self.deliver(member, unknown_frame(number, "too few acks in time"))

    def reply(self, member: int, message: Message) -> None:
        self.deliver(member, encode(message))


def error_of(request: Request[Any]) -> BaseException:
    assert request.done
    assert request.error is not None
    return request.error


def everywhere(world: ScriptedIoAdapter) -> list[tuple[int, DecodedRequest]]:
    return [(member, asked) for member in (1, 2, 3) for asked in world.asked(member)]


def only(world: ScriptedIoAdapter) -> tuple[int, DecodedRequest]:
    requests = everywhere(world)
    assert len(requests) == 1, f"expected one pending request, but there are {len(requests)}"
    return requests[0]
