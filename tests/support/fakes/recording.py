"""A single node in an environment that records its peer requests, client responses and events.

Nothing happens unless the test causes it. The test submits requests and messages, responds to
batches on behalf of the peers, advances the clock, and inspects the queued output. The links to the
peers are the real implementation. ``tests/support/fakes/wired_nodes.py`` connects several of these
nodes.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from itertools import count as count_from
from itertools import islice
from random import Random
from typing import Any, NamedTuple, TypeAlias, TypeVar
from unittest.mock import patch

from kvorum.base.config import NodeConfig
from kvorum.client.ops.requests import decode_failure, decode_found, decode_stored
from kvorum.client.results import Found, Stored
from kvorum.features.registry import FEATURES
from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import Member, Topology, encode_topology
from kvorum.model.key_hashing import engine_key
from kvorum.model.keyspace import SPACE_RECORDS
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.clock_monitor import PeerClocks
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel, Environment
from kvorum.protocol.node import Node
from kvorum.protocol.replicas.catch_up import CatchUp
from kvorum.protocol.replicas.partition_state import Partitions
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.replicas.record_summary import update_summary
from kvorum.protocol.tables import table_voters
from kvorum.simulator.runtime.disk import Disk
from kvorum.storage.engines.memory import DurableMemoryEngine, MemoryEngine
from kvorum.storage.flush import drain, sync_now
from kvorum.storage.store import Store, open_store
from kvorum.storage.stored_keys import table_key
from kvorum.wire.batch_client import (
    HEAD_BYTES,
    OK,
    OP_HEADER_BYTES,
    RECORD,
    ReplyHandler,
    pack_head,
    unpack_head,
    unpack_op_header,
)
from kvorum.wire.client_frames import DEFAULT, get_frame, put_frame, unpack_request_number
from kvorum.wire.codec import decode_control, encode
from kvorum.wire.framing import (
    BATCH_RESPONSE,
    CONTROL,
    GET_OK,
    LENGTH_BYTES,
    PUT_OK,
    REFUSED,
    SYNC_ACK,
    UNKNOWN,
)
from kvorum.wire.messages import Message, TableCreate, TablesUpdate, TablesUpdated
from kvorum.wire.messages.gossip import TopologyPush
from kvorum.wire.messages.reaping import GenerationStates
from tests.support.members import some_topology
from tests.support.records import BOOK

NOW = 1_000_000  # The monotonic time at which every test starts, in microseconds.
WALL = 1_700_000_000_000_000
CLIENT_ID = b"client 1"


class Refusal(NamedTuple):
    """The outcome of a request that was refused, so that nothing was written."""

    code: int
    text: str


class Unknown(NamedTuple):
    """The outcome of a put that may or may not have been written."""

    text: str


Outcome: TypeAlias = Stored | Found | Refusal | Unknown
M = TypeVar("M", bound=Message)
# A peer's response to one operation of a batch: a status, optionally with a payload.
Answer: TypeAlias = int | tuple[int, bytes]


def outcome_of(payload: bytes) -> Outcome:
    kind = payload[0]
    if kind == PUT_OK:
        return decode_stored(payload, b"")
    if kind == GET_OK:
        return decode_found(payload)
    code, text = decode_failure(payload)
    return Refusal(code, text) if kind == REFUSED else Unknown(text)


class RecordingPort(ClientChannel):
    """A client connection that records the responses sent to it."""

    __slots__ = ("payloads",)

    def __init__(self) -> None:
        super().__init__()
        self.payloads: list[bytes] = []

    def send(self, frame: bytes) -> None:
        assert not self.closed, "a response was sent on a closed connection"
        self.payloads.append(frame[LENGTH_BYTES:])

    def take(self) -> list[bytes]:
        taken, self.payloads = self.payloads, []
        return taken

    def outcomes(self) -> list[tuple[int, Outcome]]:
        """Return and clear all responses, as pairs of request number and outcome."""
        return [
            (unpack_request_number(payload, 4)[0], outcome_of(payload)) for payload in self.take()
        ]

    def outcome(self) -> Outcome:
        """Take the only pending response and return its outcome."""
        (payload,) = self.take()
        return outcome_of(payload)

    def stored(self) -> Stored:
        """Take the only pending response, which must be that of a successful put."""
        outcome = self.outcome()
        assert isinstance(outcome, Stored), outcome
        return outcome

    def found(self) -> Found:
        """Take the only pending response, which must be that of a successful get."""
        outcome = self.outcome()
        assert isinstance(outcome, Found), outcome
        return outcome

    def refused(self) -> Refusal:
        """Take the only pending response, which must be a refusal."""
        outcome = self.outcome()
        assert isinstance(outcome, Refusal), outcome
        return outcome

    def unknown(self) -> Unknown:
        """Take the only pending response, which must report an unknown outcome."""
        assert [payload[0] for payload in self.payloads] == [UNKNOWN], self.payloads
        outcome = self.outcome()
        assert isinstance(outcome, Unknown), outcome
        return outcome

    def message(self, kind: type[M] = Message) -> M:
        """Take the only pending response, which must be a control message of the type ``kind``."""
        (payload,) = self.take()
        assert payload[0] == CONTROL
        message = decode_control(payload)
        assert isinstance(message, kind), message
        return message


class RecordingEnvironment(Environment):
    """An environment that records all effects. Its clock moves only when the test sets it."""

    def __init__(
        self, me: int, members: tuple[int, ...], config: NodeConfig, draws: Iterator[int]
    ) -> None:
        super().__init__(config)
        self.now = NOW
        self.wall = WALL
        self.clock_wait_us = 0  # The peers of these tests do not report their clocks.
        self.random = Random(me)
        for links in (self.links, self.large_links):
            is_large = links is self.large_links
            links.update({one: self.new_link(one, is_large) for one in members if one != me})
        self.permanent_links = list(self.links.values())
        self.sent: list[tuple[int, Message]] = []
        self.unreachable: dict[int, None] = {}  # The members without a control connection.
        # If set, connection attempts hang as in a network partition. Otherwise they are refused.
        self.is_cut = False
        self.forward_ports: dict[int, ClientChannel] = {}
        self.forward_wanted: list[int] = []
        self.dropped: list[int] = []
        self.reported: list[tuple[str, dict[str, Any]]] = []
        self.stopped: list[str] = []
        # Internal errors are raised, unless a test sets this to a list that collects them.
        self.internal_errors: list[Exception] | None = None
        self._me = me
        self._draws = draws

    def on_internal_error(self, component: str, error: Exception) -> None:
        if self.internal_errors is None:
            raise error
        self.internal_errors.append(error)

    def draw(self, size: int) -> bytes:
        """Return bytes that are unique across calls and members."""
        return next(self._draws).to_bytes(size - 2, "big") + self._me.to_bytes(2, "big")

    entropy = draw

    def send(self, target: int, message: Message) -> bool:
        if target in self.unreachable:
            return False
        self.sent.append((target, message))
        return True

    def forward(self, target: int) -> ClientChannel | None:
        self.forward_wanted.append(target)
        return self.forward_ports.get(target)

    def on_topology(self, others: Sequence[Member], on_call: dict[int, None] | None = None) -> None:
        # There is no connection to new members yet.
        self.unreachable |= {member.id: None for member in others if member.id not in self.links}
        super().on_topology(others, on_call)

    def drop_peer(self, target: int) -> None:
        self.dropped.append(target)

    def report(self, event: str, **detail: Any) -> None:
        self.reported.append((event, detail))

    def leave(self, reason: str) -> None:
        self.stopped.append(reason)

    def stop(self, reason: str) -> None:
        self.stopped.append(reason)

    @property
    def events(self) -> list[str]:
        return [event for event, _ in self.reported]


def core_on(
    store: Store | None = None,
    env: RecordingEnvironment | None = None,
    config: NodeConfig | None = None,
    ring: Ring | None = None,
) -> Core:
    """Return a ``Core`` for member 1 without any components, to test one component in isolation."""
    config = config or NodeConfig()
    env = env or RecordingEnvironment(1, (1,), config, iter(()))
    if store is None:
        store = open_store(
            None, MemoryEngine(), cluster_id=bytes(16), member_id=1, member_name="a", draw=bytes
        )
    return Core(env, store, ring or Ring(some_topology()), config, 1)


def record_store_on(core: Core) -> RecordStore:
    """Return a record store with the collaborators that it needs, but without a node."""
    clocks = PeerClocks(core.env, core.config.max_clock_skew_ms * 1000, core.ring)
    return RecordStore(core, CatchUp(core, Partitions(core), b""), clocks)


class RecordingHandler(ReplyHandler):
    """A reply handler that belongs to no request, and records its callbacks."""

    __slots__ = ("calls",)

    def __init__(self, wants_disk: bool = False) -> None:
        self.wants_disk = wants_disk
        self.calls: list[tuple[Any, ...]] = []

    def on_ok(self, peer: int) -> None:
        self.calls.append(("ok", peer))

    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        self.calls.append(("record", peer, generation, record))

    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        self.calls.append(("refusal", peer, status, payload))

    def on_disk(self, peer: int) -> None:
        self.calls.append(("disk", peer))

    def on_slow(self, peer: int) -> None:
        self.calls.append(("slow", peer))

    def on_overdue(self, peer: int) -> None:
        self.calls.append(("silence", peer))

    def on_lost(self, peer: int) -> None:
        self.calls.append(("lost", peer))


class Entry(NamedTuple):
    """One operation of a batch: a put with its record, or a get."""

    op: int
    key: bytes
    body: bytes
    generation: int  # The reap generation in which the sender read the record.


def entries_of(batch: bytes) -> list[Entry]:
    _, _, count, _ = unpack_head(batch, 0)
    entries: list[Entry] = []
    position = HEAD_BYTES
    for _ in range(count):
        op, _, key_length, body_length, _, generation = unpack_op_header(batch, position)
        body = position + OP_HEADER_BYTES + key_length
        end = body + body_length
        key = batch[position + OP_HEADER_BYTES : body]
        entries.append(Entry(op, key, batch[body:end], generation))
        position = end
    return entries


def number_of(payload: bytes) -> int:
    """Return the sequence number of a batch, a response or a sync ack."""
    return int(unpack_head(payload, 0)[3])


def answers_payload(number: int, answers: list[Answer]) -> bytes:
    """Encode a peer's response to a batch."""
    statuses = bytes(response if isinstance(response, int) else response[0] for response in answers)
    extras: list[bytes] = []
    for response in answers:
        if response != OK:
            extra = b"" if isinstance(response, int) else response[1]
            extras += (len(extra).to_bytes(4, "little"), bytes(8), extra)
    return b"".join([pack_head(BATCH_RESPONSE, 0, len(statuses), number), statuses, *extras])


def mark_payload(number: int) -> bytes:
    return bytes(pack_head(SYNC_ACK, 0, 0, number))


def a_record(record: bytes) -> Answer:
    """Return the response of a replica that has ``record``."""
    return (RECORD, record)


def generation_of(core: Core, key: bytes) -> int:
    """Return the node's current reap generation for a key, or ``NOT_READY``."""
    return core.partitions.current[core.ring.partition_of_engine_key(key)]


class OneNode:
    """One node of a cluster. The test plays its peers.

    A durable node keeps its write-ahead log on a simulated disk, which syncs only when the test
    calls ``sync``.
    """

    def __init__(
        self,
        me: int = 1,
        count: int = 3,
        n: int = 3,
        durable: bool = True,
        config: NodeConfig | None = None,
        topology: Topology | None = None,
        adopts: bool = True,
    ) -> None:
        self.me = me
        self._adopts = adopts
        self.config = config or NodeConfig()
        self.topology = topology or some_topology(count, n)
        self.ring = Ring(self.topology)
        self.disk = Disk() if durable else None
        self.engine = DurableMemoryEngine() if durable else MemoryEngine()
        self.client = RecordingPort()
        self.unanswered: dict[tuple[int, bool], deque[bytes]] = {}
        self.last_answered: dict[tuple[int, bool], int] = {}
        self._request = 0
        self._counter = 0
        # A counter, so that generated ids never repeat, even after a restart.
        self._draws = count_from(1)
        self.start()

    def start(self) -> None:
        """Open the store and start the node, without any connections to peers."""
        self.env = RecordingEnvironment(self.me, self.ring.member_ids, self.config, self._draws)
        self.store = self._open()
        self.node = Node(self.env, self.store, self.ring, self.config, self.me, FEATURES)
        if self._adopts:
            # Imitate a new cluster, in which all peers are in sync and know no later reap
            # generation.
            for member in self.others:
                self.node.on_control(member, GenerationStates([]))
                self.node.catch_up.on_synced(member, list(range(self.ring.partitions)))
                self.node.confirmation.on_synced_with(member)
            self.node.confirmation.witnesses.clear()
            self.node.conditions.changed()
            self.env.reported.clear()

    def _open(self) -> Store:
        member = self.ring.member(self.me)
        assert member is not None
        return open_store(
            self.disk,
            self.engine,
            cluster_id=self.ring.cluster_id,
            member_id=self.me,
            member_name=member.name,
            draw=self.env.draw,
            update_summary=update_summary,
        )

    def restart(self, clean: bool = True) -> "OneNode":
        """Restart on the same disk. With ``clean=False``, imitate a crash of the process."""
        if clean:
            assert self.store.close_clean(self.node.clock.last, self.node.checkpoint())
        else:
            self.store.close_abruptly()
        self.unanswered.clear()
        self.client = RecordingPort()
        self.start()
        return self

    @property
    def others(self) -> list[int]:
        return [member for member in self.ring.member_ids if member != self.me]

    def connect(self, *members: int) -> "OneNode":
        """Open the connections to these members, or to all. The peers count as durable."""
        for member in members or self.others:
            self.env.links[member].open(self.env.now)
            self.env.large_links[member].open(self.env.now)
            self.node.on_data_open(member)
        return self

    def confirm_tables(
        self, member: int, sizes: list[tuple[bytes, int, int]] | None = None
    ) -> None:
        """Respond to the last ``TablesUpdate`` that was sent to ``member``, and grant a claim."""
        updates = [m for to, m in self.env.sent if to == member and isinstance(m, TablesUpdate)]
        last = updates[-1]
        self.node.on_control(member, TablesUpdated(last.number, sizes, vote=last.claim))

    def disconnect(self, member: int) -> None:
        self.env.links[member].close()
        self.env.large_links[member].close()
        self.unanswered.pop((member, False), None)
        self.unanswered.pop((member, True), None)
        self.node.on_data_closed(member)
        self.node.on_control_closed(member)
        self._dial()

    def _dial(self) -> None:
        """Fail the connection attempts that requests are waiting for, unless ``is_cut`` is set."""
        for link in self.env.links.values():
            if not link.connected and not self.env.is_cut:
                link.end_waits(self.env.now)

    # Requests.

    def put(
        self,
        key: bytes = b"alice",
        value: bytes = b"book",
        context: bytes = b"",
        w: int = 0,
        durability: int = DEFAULT,
        flags: int = 0,
        counter: int = 0,
        ttl: int = 0,
        table: bytes = DEFAULT_TABLE_ID,
        sort_key: bytes = b"",
        content_type: bytes = b"",
        age: int = 0,
        lowest_open: int = 0,
        client: RecordingPort | None = None,
        client_id: bytes = CLIENT_ID,
        sloppy: int = 1,
        lifetime: int = 0,
    ) -> int:
        """Submit a put and return its request number. ``counter=0`` uses the next put id."""
        self._request += 1
        if not counter:
            self._counter += 1
            counter = self._counter
        frame = put_frame(
            self._request,
            flags,
            table,
            key,
            sort_key,
            context,
            value,
            content_type,
            client_id,
            counter,
            self.node.handshakes.steady - age,
            lowest_open,
            w,
            durability,
            sloppy,
            ttl,
            lifetime=lifetime,
        )
        self.node.on_client(client or self.client, frame[LENGTH_BYTES:])
        self._dial()
        return self._request

    def get(
        self,
        key: bytes = b"alice",
        r: int = 0,
        flags: int = 0,
        sort_key: bytes = b"",
        table: bytes = DEFAULT_TABLE_ID,
        client: RecordingPort | None = None,
        sloppy: int = 1,
    ) -> int:
        self._request += 1
        frame = get_frame(self._request, flags, table, key, sort_key, r, sloppy)
        self.node.on_client(client or self.client, frame[LENGTH_BYTES:])
        self._dial()
        return self._request

    def question(self, message: Message, client: RecordingPort | None = None) -> None:
        self.node.on_client(client or self.client, encode(message)[LENGTH_BYTES:])
        self._dial()

    def answer_to(self, message: Message, kind: type[M]) -> M:
        self.question(message)
        return self.client.message(kind)

    def create(self, name: str, **settings: Any) -> bytes:
        """Create a table and return its id.

        The node responds only after peers have acknowledged it.
        """
        self.question_as_only_voter(TableCreate(1, name, **settings))
        return self.node.registry.by_name(name).id

    def question_as_only_voter(self, message: Message) -> None:
        """Send a request as if this node were the only voter, so that it need not ask others."""
        with patch.object(table_voters, "voters_of", lambda topology: (self.node.me,)):
            self.question(message)

    def key(self, partition_key: bytes = b"alice", table: bytes = DEFAULT_TABLE_ID) -> bytes:
        return engine_key(self.ring.hash_key, table, partition_key, b"")

    def owned_keys(self, count: int, owned: bool = True) -> list[bytes]:
        """Return ``count`` keys that this node owns, or does not own with ``owned=False``."""
        keys = (b"%d" % number for number in count_from())
        return list(islice((k for k in keys if (self.me in self.owners_of(k)) is owned), count))

    def owned_key(self, owned: bool = True) -> bytes:
        return self.owned_keys(1, owned)[0]

    def partition_of(self, partition_key: bytes = b"alice") -> int:
        return self.ring.partition_of_engine_key(self.key(partition_key))

    def hold(self, partition_key: bytes = b"alice", record: bytes = BOOK) -> bytes:
        """Store a record as if another node had created it, and return its engine key."""
        key = self.key(partition_key)
        copy = encode_stored_record(NO_LOCAL_DOT, partition_key, record)
        self.node.records.write(key, self.store.get(key), copy)
        return key

    def damage(self, key: bytes) -> None:
        """Replace the key's record in the engine with bytes that fail the checksum."""
        assert drain(self.store.buffer)
        place = (
            table_key(key)
            if self.store.buffer.layout.is_by_table and key[:1] == SPACE_RECORDS
            else key
        )
        self.engine.records[place] = b"garbage that is long enough"

    def learn(self, *topologies: Topology, teller: int = 2) -> None:
        """Deliver topologies in order, as if ``teller`` had sent them."""
        for topology in topologies:
            self.node.on_control(teller, TopologyPush(encode_topology(topology)))

    def owners_of(self, partition_key: bytes) -> tuple[int, ...]:
        return self.ring.owners_of_engine_key(self.key(partition_key))

    def fallbacks_of(self, partition_key: bytes) -> tuple[int, ...]:
        return self.ring.fallbacks(self.partition_of(partition_key))

    # The event loop, the disk, and time.

    def end_turn(self) -> "OneNode":
        """Finish the event loop iteration: write the log, and queue the batches for peers."""
        assert self.store.end_turn()
        while self.env.dirty:
            link = self.env.dirty.pop(0)
            if link.peer not in self.env.large_links:
                continue  # The member has left. A real node discards these frames too.
            large = self.env.large_links[link.peer] is link
            for frame in link.take_frames(self.env.now):
                queue = self.unanswered.setdefault((link.peer, large), deque())
                queue.append(frame[LENGTH_BYTES:])
        return self

    def sync(self) -> None:
        """Finish the event loop iteration, and sync its writes to disk."""
        self.end_turn()
        assert sync_now(self.store.buffer)
        self.node.on_durable()

    def advance(self, microseconds: int) -> None:
        """Advance the clock, and run the node's timers at their deadlines."""
        end = self.env.now + microseconds
        while 0 <= self.node.next_deadline() <= end:
            self._set_clocks(max(self.node.next_deadline(), self.env.now))
            self.node.advance()
            self.end_turn()
        self._set_clocks(end)

    def _set_clocks(self, now: int) -> None:
        self.env.wall += now - self.env.now
        self.env.now = now

    # Acting as the peers.

    def asked(self, member: int, large: bool = False) -> list[Entry]:
        """Return the operations in all batches to which the member has not responded yet."""
        self.end_turn()
        batches = self.unanswered.get((member, large), ())
        return [entry for batch in batches for entry in entries_of(batch)]

    def answers(self, member: int, *answers: Answer, large: bool = False) -> None:
        """Respond to the member's oldest non-empty batch with ``answers``."""
        self.end_turn()
        links = self.env.large_links if large else self.env.links
        queue = self.unanswered[(member, large)]
        while True:
            batch = queue.popleft()
            number = number_of(batch)
            if entries_of(batch):
                break
            links[member].on_responses(answers_payload(number, []), self.env.now)
        self.last_answered[(member, large)] = number
        links[member].on_responses(answers_payload(number, list(answers)), self.env.now)
        self._dial()

    def accepts(self, member: int, large: bool = False) -> None:
        """Respond with OK to all operations that are pending at the member."""
        while self.asked(member, large):
            batch = next(
                pending for pending in self.unanswered[(member, large)] if entries_of(pending)
            )
            self.answers(member, *[OK for _ in entries_of(batch)], large=large)

    def marks(self, member: int, large: bool = False) -> None:
        """Send the member's sync ack, which says that all acknowledged writes are on its disk."""
        links = self.env.large_links if large else self.env.links
        links[member].on_sync_ack(mark_payload(self.last_answered[(member, large)]), self.env.now)
