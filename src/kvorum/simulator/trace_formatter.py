"""Describes the messages and store changes of a run in human-readable lines.

Traces and golden scripts consist of these lines. A dot is written as (actor, counter), and an actor
by the name of its node: ``a`` for the first actor of node a, ``a2`` for its second, and so on.
Gossip probes and their acks are omitted if they carry no news and can be delivered, because there
are several every second. The formatter does not affect the run, and its output is not hashed.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import msgspec

from kvorum.client.follow.requests import LEASE_KEY, Lease
from kvorum.client.ops.requests import decode_found, decode_stored
from kvorum.client.results import Found
from kvorum.features.atomic.raft.append_entries import decode_rejection
from kvorum.features.atomic.raft.saved_put_ids import decode_pairs
from kvorum.model.cluster.member_status import MemberStatus, MemberStatusTable, is_newer_status
from kvorum.model.dynamodb_names import FUNCTION_PREFIX
from kvorum.model.key_hashing import engine_key
from kvorum.model.records.causal_context import context_dots
from kvorum.model.records.record import Value, split_values
from kvorum.model.records.stored_record import partition_key_of, record_of
from kvorum.model.records.version_vector import make_dot
from kvorum.protocol.replicas.reap_generations import number_of, raised_by
from kvorum.simulator.raft_formatter import RAFT_REJECTIONS, RaftFormatter
from kvorum.storage.space import SpaceLevel
from kvorum.storage.wal_records import Logged, decode_frames
from kvorum.wire.batch_client import (
    HEAD_BYTES,
    HINT_BYTES,
    OP_APPEND_ENTRIES,
    OP_CROSS_REGION_PUT,
    OP_HEADER_BYTES,
    OP_HINT,
    OP_PUT,
    OP_RANGE,
    OP_RUN,
    PAYLOAD_HEADER_BYTES,
    RANGE_CHUNK,
    RECORD_CATCHING_UP,
    RECORD_INCOMPLETE,
    unpack_head,
    unpack_hint,
    unpack_op_header,
)
from kvorum.wire.batch_client import OK as ANSWERED_OK
from kvorum.wire.batch_client import RECORD as ANSWERED_RECORD
from kvorum.wire.client_frames import (
    CHANGE,
    FAILURE_HEAD_BYTES,
    FORWARDED,
    GET_HEAD_BYTES,
    LEADER_SCAN,
    TOMBSTONE,
    WHOLE_RECORD,
    PutRequest,
    frame_flags,
    unpack_get,
)
from kvorum.wire.codec import decode_control
from kvorum.wire.framing import (
    BATCH,
    BATCH_RESPONSE,
    CONTROL,
    GET,
    GET_OK,
    HELLO,
    LENGTH_BYTES,
    PUT,
    PUT_OK,
    REFUSED,
    SYNC_ACK,
    UNKNOWN,
    WELCOME,
)
from kvorum.wire.messages import Message
from kvorum.wire.messages.anti_entropy import (
    AntiEntropyDigest,
    BlocksQuery,
    BlocksResponse,
    LeavesQuery,
    LeavesResponse,
    MissedKeysQuery,
    RecordsQuery,
    RecordsResponse,
    RegionInflow,
    SubrangesQuery,
    SubrangesResponse,
)
from kvorum.wire.messages.backup import RestoreAnswer, RestoreQuery
from kvorum.wire.messages.backup_log import FramesAnswer, FramesQuery, LogAnswer, LogQuery
from kvorum.wire.messages.consumers import (
    CandidatesAnswer,
    CandidatesQuery,
    LocalCandidates,
    LocalCandidatesQuery,
)
from kvorum.wire.messages.disk_space import SpaceNotice
from kvorum.wire.messages.dynamodb import (
    DescriptionQuery,
    DescriptionResponse,
    FenceQuery,
    FenceResponse,
)
from kvorum.wire.messages.gossip import (
    GossipMessage,
    GossipPayload,
    Probe,
    ProbeAck,
    ProbeNack,
    ProbeRelayed,
    ProbeRequest,
    PushPull,
    PushPullResponse,
    TopologyDelta,
    TopologyPull,
    TopologyPush,
)
from kvorum.wire.messages.lag import LagProbe, LagReport, Step, TargetState
from kvorum.wire.messages.log_history import (
    EntryQuery,
    EntryResponse,
    HistoryOffer,
    HistoryOfferResponse,
    HistoryQuery,
    HistoryResponse,
    SavedIdsQuery,
    SavedIdsResponse,
)
from kvorum.wire.messages.membership_changes import ForgetQuery, ForgetResponse, Survivors
from kvorum.wire.messages.occupancy import OccupancyQuery, OccupancyResponse
from kvorum.wire.messages.ranges import (
    RangeAnswer,
    RangeQuery,
    decode_chunk_query,
    decode_chunk_response,
)
from kvorum.wire.messages.read_your_writes import AfterQuery
from kvorum.wire.messages.reaping import (
    GenerationQuery,
    GenerationState,
    KeyReport,
    ReapCommit,
    ReapCommitted,
    ReapDrop,
    ReapPrepare,
    ReapPrepareResponse,
)
from kvorum.wire.messages.record_pages import (
    PageCheckQuery,
    PageCheckResponse,
    PagePartsQuery,
    PagePartsResponse,
    RecordPageAnswer,
    RecordPageQuery,
)
from kvorum.wire.messages.replica_reads import (
    LogSurveyQuery,
    LogSurveyResponse,
    ReplicaReadQuery,
    ReplicaReadResponse,
)
from kvorum.wire.messages.retries import Progress
from kvorum.wire.record_runs import unpack_run

if TYPE_CHECKING:
    from kvorum.simulator.runtime.network import End
    from kvorum.simulator.simulation import World

STATUS_NAMES: Final = (
    "ok",
    "record",
    "retry later",
    "record damaged",
    "overloaded",
    "unwritable",
    "stale generation",
    "other epoch",
    "not a replica",
    "use large connection",
    "malformed",
    "not ready",
    "record, catching up",
    "no record, catching up",
    "range chunk",
    "retired status",
    "no record, incomplete",
    "equal record",
)
VALUE_CHARACTERS: Final = 24
Host = Callable[[int], str]  # Maps a member id to the member's name.


class TraceFormatter:
    """Formats the events of a simulation, and passes each line to a callback."""

    def __init__(self, world: "World", tell: Callable[[str], None]) -> None:
        self._world = world
        self._tell = tell
        self._keys: dict[bytes, str] = {}
        self._actors: dict[bytes, str] = {}
        self._actor_counts: dict[int, int] = {}
        self.raft = RaftFormatter(self.host, self.key)
        self.with_gossip = False  # Whether to include gossip messages and changes of member status.
        self.with_lag = False  # Whether to include the probes that measure replication lag.
        self.shown_events: list[str] = []  # The log events to include.

    # Formatting names and values.

    def host(self, number: int) -> str:
        machine = self._world.machines.get(number)
        if machine is not None:
            return machine.name
        for client in self._world.clients:
            if client.host == number:
                return client.name
        return f"client {number}"

    def key(self, key: bytes) -> str:
        return self._keys.get(key) or key[1:5].hex()

    def dot(self, dot: bytes) -> str:
        version = self._world.history.dots.get(dot)
        if version is None:
            # The dot of an atomic record begins with its Raft term instead of a random actor.
            term = int.from_bytes(dot[:8], "big")
            return f"({self.raft.term(term) if 0 < term < 1 << 52 else dot.hex()})"
        name = self._actors.get(dot[:12])
        if name is None:
            count = self._actor_counts[version.member] = (
                self._actor_counts.get(version.member, 0) + 1
            )
            name = self.host(version.member) + (str(count) if count > 1 else "")
            self._actors[dot[:12]] = name
        return f"({name},{int.from_bytes(dot[12:], 'big')})"

    def value(self, value: Value) -> str:
        if value.tombstone:
            return f"deleted {self.dot(value.dot)}"
        text = value.data[:VALUE_CHARACTERS].decode("ascii", "replace")
        return f"{text} {self.dot(value.dot)}"

    def record(self, record: bytes) -> str:
        values = [Value(encoded) for encoded in split_values(record)]
        # Sort the values by their text, so that the output is stable. Their stored order depends on
        # random ids.
        return " | ".join(sorted(self.value(value) for value in values))

    # Events.

    def stored(self, machine: str, key: bytes, record: bytes, note: str) -> None:
        self._tell(f"{machine}  stores {self.key(key)} = {self.record(record)}{note}")

    def forgotten(self, machine: str, key: bytes, record: bytes) -> None:
        self._tell(f"{machine}  removes {self.key(key)} = {self.record(record)}")

    def delivered(self, line: str) -> None:
        self._tell(line)

    def let_go(self, machine: str, key: bytes, owner: str) -> None:
        self._tell(f"{machine}  removes its hint of {self.key(key)} for {owner}")

    def sent(self, end: "End", frame: bytes) -> None:
        """Describe a frame that is being sent, and remember the names of the keys in it."""
        payload = frame[LENGTH_BYTES:]
        kind = payload[0]
        lines: list[str] = []
        if kind == BATCH:
            lines = self._batch(payload)
        elif kind == BATCH_RESPONSE:
            lines = self._answers(payload)
        elif kind == SYNC_ACK:
            lines = ["Mark: all writes received from you are on disk"]
        elif kind in (PUT, GET):
            lines = [self._request(payload)]
        elif kind in (PUT_OK, GET_OK, REFUSED, UNKNOWN):
            lines = [self._answer(payload)]
        elif kind == CONTROL:
            message = decode_control(payload)
            line = (
                _anti_entropy(message)
                or _transfer(message)
                or self.raft.election(message)
                or _stored_changes(message)
                or _bulk_read(message)
                or _reaping(message, self.key, self.host)
                or _range(message, self._found)
                or _record_page(message, self._found)
                or self._after(message)
                or self._gossip(message, end)
                or self._lag(message)
                or _candidates(message)
                or _backup(message)
                or _space(message)
                or _forgetting(message, self.host)
            )
            lines = [line] if line else []
        way = f"{self.host(end.host)} → {self.host(end.other.host)}"
        cut = "  (cut)" if end.path.cuts else ""
        for line in lines:
            self._tell(f"{way} {line}{cut}")
        if not lines and kind not in (HELLO, WELCOME):
            self._tell(f"{way} {len(payload)} bytes of control{cut}")

    def _gossip(self, message: Message, end: "End") -> str:
        if not self.with_gossip or not isinstance(message, GossipMessage):
            return ""
        target = self._world.machines.get(end.other.host)
        process = target.process if target is not None else None
        members = None
        if process is not None and not process.machine.paused and not end.path.cuts:
            members = process.node.members
        return _gossip(message, members, self.host)

    def _lag(self, message: Message) -> str:
        if self.with_lag and isinstance(message, LagProbe):
            return "LagProbe: " + "; ".join(map(_target_state, message.targets))
        if self.with_lag and isinstance(message, LagReport):
            return "LagReport: " + "; ".join(
                f"{progress.missed} missed{', step finished' if progress.finished_task else ''}"
                for progress in message.targets
            )
        return ""

    def reported(self, machine: str, event: str, detail: dict[str, Any]) -> None:
        """Describe an event that a node has logged."""
        line = _status_change(event, detail, self.host) if self.with_gossip else ""
        if event in self.shown_events:
            line = f"reports {event}"
        if line:
            self._tell(f"{machine}  {line}")

    def _request(self, payload: bytes) -> str:
        relayed = "  (forwarded)" if frame_flags(payload) & FORWARDED else ""
        if payload[0] == PUT:
            put = PutRequest(payload)
            if self._is_internal(put.table_id):
                return _consumer_put(put) + relayed
            name = self._learn(put.table_id, put.partition_key, put.sort_key)
            if put.content_type.startswith(FUNCTION_PREFIX):
                version = f", version {put.description_version}" if put.description_version else ""
                return f"Call {put.content_type.decode()} on {name}{version}{relayed}"
            value = put.value[:VALUE_CHARACTERS].decode("ascii", "replace")
            if put.flags & CHANGE and value.strip().isdecimal():
                return f"Add {value.strip()} to {name}{relayed}"
            verb = "Delete" if put.flags & TOMBSTONE else "Put"
            return f"{verb} {name}{value and ' = '}{value}{relayed}"
        if frame_flags(payload) & LEADER_SCAN:
            return f"Scan{relayed}"
        _, _, key_length, _, _, _, sort_length, table = unpack_get(payload, 0)
        key_end = GET_HEAD_BYTES + key_length
        sort_key = payload[key_end : key_end + sort_length]
        if self._is_internal(table):
            key = payload[GET_HEAD_BYTES:key_end]
            return f"Get {'lease' if key == LEASE_KEY else 'receipt ' + key.decode()}{relayed}"
        return f"Get {self._learn(table, payload[GET_HEAD_BYTES:key_end], sort_key)}{relayed}"

    def _is_internal(self, table_id: bytes) -> bool:
        follow = self._world.follow
        return follow is not None and table_id in follow.internal_ids

    def _after(self, message: Message) -> str:
        """Describe a get with ``after=``, including the latest writes in its context."""
        if not isinstance(message, AfterQuery):
            return ""
        name = self._learn(message.table_id, message.partition_key, message.sort_key)
        actors = context_dots(message.context).runs
        dots = [self.dot(make_dot(actor, runs[-1][1])) for actor, runs in actors.items()]
        return f"Get {name} after {', '.join(dots)}"

    def _learn(self, table: bytes, partition_key: bytes, sort_key: bytes) -> str:
        """Return the readable name of a key.

        The name is remembered for later messages that contain only the engine key.
        """
        name = partition_key.decode("utf-8", "replace")
        name += f"/{sort_key.decode('utf-8', 'replace')}" if sort_key else ""
        self._keys[engine_key(self._world.ring.hash_key, table, partition_key, sort_key)] = name
        return name

    def _batch(self, payload: bytes) -> list[str]:
        count = unpack_head(payload, 0)[2]
        lines = []
        position = HEAD_BYTES
        for _ in range(count):
            op, _, key_length, body_length, _, _ = unpack_op_header(payload, position)
            position += OP_HEADER_BYTES
            key = payload[position : position + key_length]
            body = payload[position + key_length : position + key_length + body_length]
            position += key_length + body_length
            if op in (OP_PUT, OP_CROSS_REGION_PUT):
                lines.append(f"ReplicaPut {self.key(key)} = {self.record(record_of(body))}")
            elif op == OP_HINT:
                record = self.record(record_of(body[HINT_BYTES:]))
                owner = self.host(unpack_hint(body, 0)[0])
                lines.append(f"ReplicaPut {self.key(key)} = {record}  (hint for {owner})")
            elif op == OP_APPEND_ENTRIES:
                partition = self._world.ring.partition_of_engine_key(key)
                lines.append(self.raft.append_entries(partition, body))
            elif op == OP_RANGE:
                lines.append(_slice_request(body))
            elif op == OP_RUN:
                rows = unpack_run(body)
                shown = [f"{self.key(key)} = {self.record(record_of(copy))}" for key, copy in rows]
                lines.append(f"ReplicaPut {', '.join(shown)}")
            else:
                lines.append(f"ReplicaGet {self.key(key)}")
        return lines

    def _answers(self, payload: bytes) -> list[str]:
        position = HEAD_BYTES + unpack_head(payload, 0)[2]
        lines = []
        for status in payload[HEAD_BYTES:position]:
            if status == ANSWERED_OK:
                lines.append("Response: ok")
                continue
            length = int.from_bytes(payload[position : position + 4], "little")
            position += PAYLOAD_HEADER_BYTES
            body = payload[position : position + length]
            position += length
            if status == ANSWERED_RECORD and (reason := decode_rejection(body)[0]):
                lines.append(f"Response: {RAFT_REJECTIONS[reason - 1]}")
            elif status == ANSWERED_RECORD:
                lines.append(f"Response: {self.record(body)}")
            elif status == RANGE_CHUNK:
                lines.append(f"Response: {_slice_response(body, self.record)}")
            elif status == RECORD_CATCHING_UP:
                lines.append(f"Response: {self.record(body)}, catching up")
            elif status == RECORD_INCOMPLETE and body:
                lines.append(f"Response: {self.record(body)}, incomplete")
            else:
                lines.append(f"Response: {STATUS_NAMES[status]}")
        return lines

    def _found(self, found: Found) -> str:
        shown = sorted(
            f"{(sibling.value or b'deleted')[:VALUE_CHARACTERS].decode('ascii', 'replace')} "
            f"{self.dot(sibling.dot)}"
            for sibling in found.siblings
        )
        read = ", ".join(self.host(member) for member in found.replicas)
        caveats = ", a fallback among them" if found.fallback_read else ""
        caveats += ", may miss acknowledged writes" if found.may_miss_acknowledged else ""
        return f"{' | '.join(shown) or 'nothing'}  (read at {read}{caveats})"

    def _answer(self, payload: bytes) -> str:
        kind = payload[0]
        if kind == PUT_OK:
            stored = decode_stored(payload, b"")
            acks = ", ".join(
                f"{self.host(ack.member)}: {ack.level}{', fallback' if ack.fallback else ''}"
                for ack in stored.acks
            )
            return f"PutOk ({acks}){', partial read' if stored.partial_read else ''}"
        if kind == GET_OK:
            return f"Found {self._found(decode_found(payload))}"
        text = payload[FAILURE_HEAD_BYTES:].partition(b"\0")[0].decode("utf-8", "replace")
        return f"{'Refused' if kind == REFUSED else 'Unknown'}: {text}"


def _consumer_put(put: PutRequest) -> str:
    """Return the line for a put of a consumer's lease or of one of its receipts."""
    if put.flags & WHOLE_RECORD:
        digest = Value(split_values(put.value)[0]).data
        return f"Put receipt {put.partition_key.decode()} = {'a digest' if digest else 'no value'}"
    lease = msgspec.msgpack.decode(put.value, type=Lease)
    keys = ", ".join(key.decode() for key, _ in lease.open_keys) or "none"
    return f"Put lease: {'held' if lease.holder else 'released'}, open keys: {keys}"


def _candidates(message: Message) -> str:
    """Return the line for a message that looks for a consumer's changes, or an empty string."""
    if isinstance(message, CandidatesQuery):
        return "CandidatesQuery"
    if isinstance(message, LocalCandidatesQuery):
        return f"LocalCandidatesQuery: partitions {', '.join(map(str, message.partitions))}"
    if isinstance(message, CandidatesAnswer | LocalCandidates):
        keys = ", ".join(key.decode() for key, _, _ in message.candidates) or "none"
        return f"{type(message).__name__}: {keys}{', searching' if message.is_searching else ''}"
    return ""


def _backup(message: Message) -> str:
    """Return the line for a message of a restore or of a backup's log, or an empty string."""
    if isinstance(message, LogQuery | FramesQuery):
        return type(message).__name__
    if isinstance(message, LogAnswer):
        undrained = f", undrained partitions {message.undrained}" if message.undrained else ""
        return f"LogAnswer: {message.state.name.lower()}{undrained}"
    if isinstance(message, FramesAnswer):
        rows = [
            f"{kind.name.lower()} {partition_key_of(stored).decode(errors='replace')}"
            for kind, _, stored in decode_frames(message.frames, message.salt)
            if kind is not Logged.CATALOG
        ]
        return f"FramesAnswer: {', '.join(rows) or message.state.name.lower()}"
    if isinstance(message, RestoreQuery):
        return f"RestoreQuery: {len(message.rows)} records"
    if isinstance(message, RestoreAnswer):
        return f"RestoreAnswer: {'stored' if message.stored else 'not stored'}"
    return ""


def _anti_entropy(message: Message) -> str:
    """Return the line for an anti-entropy message, or an empty string for any other message."""
    match message:
        case AntiEntropyDigest(is_valid=known, wants_digest=asks):
            text = "my digest" if known else "no digest yet"
            text += ", send me yours" if asks else ""
        case BlocksQuery(blocks=blocks):
            text = f"which of {len(blocks)} blocks differ?"
        case BlocksResponse(differing=differing, unknown=unknown):
            text = f"{len(differing)} differ" + (f", {len(unknown)} unknown" if unknown else "")
            text += f", you may have missed {len(message.missed)} keys" if message.missed else ""
        case MissedKeysQuery(keys=keys):
            text = f"which of {len(keys)} missed keys differ?"
        case LeavesQuery(leaves=leaves):
            text = f"which of {len(leaves)} leaves differ?"
        case LeavesResponse(differing=differing, unknown=unknown):
            text = f"{len(differing)} differ" + (f", {len(unknown)} unknown" if unknown else "")
        case RecordsQuery(leaves=leaves, keys=keys):
            text = f"I hold {len(keys)} keys in {len(leaves)} leaves"
        case RecordsResponse(wanted=wanted, sent=sent, failed=failed):
            text = f"sent {sent}, wanted {len(wanted)}" + (f", failed {failed}" if failed else "")
        case SubrangesQuery(leaf=leaf, bounds=bounds):
            text = f"which of {len(bounds) - 1} key ranges of leaf {leaf} differ?"
        case SubrangesResponse(differing=differing):
            text = f"{len(differing)} differ"
        case _:
            return ""
    return f"AntiEntropy: {text}"


def _transfer(message: Message) -> str:
    """Return the line for a message about a slow transfer, or an empty string."""
    if isinstance(message, Progress):
        return "Progress: your frame is still arriving"
    return "AntiEntropy: another region is sending" if isinstance(message, RegionInflow) else ""


def _forgetting(message: Message, host: Host) -> str:
    """Return the line for a message about forgetting a dead member, or an empty string."""
    if isinstance(message, ForgetQuery):
        return f"ForgetQuery: may {host(message.member)} be declared lost?"
    if isinstance(message, ForgetResponse):
        agreement = "yes" if message.is_overdue else "yes, but my period is not over"
        return f"ForgetResponse: {message.objection or agreement}"
    if isinstance(message, Survivors):
        return f"Survivors: {', '.join(host(member) for member, _ in message.members)}"
    return ""


def _bulk_read(message: Message) -> str:
    """Return the line for a message about many partitions of a table, or an empty string."""
    if isinstance(message, ReplicaReadQuery):
        return f"ReplicaReadQuery: logs {message.partitions}, {len(message.reads)} reads"
    if isinstance(message, ReplicaReadResponse):
        return f"ReplicaReadResponse: logs {list(message.log_ends)}, {len(message.results)} results"
    if isinstance(message, DescriptionQuery):
        return "DescriptionQuery"
    if isinstance(message, DescriptionResponse):
        return f"DescriptionResponse: version {message.version}"
    if isinstance(message, FenceQuery):
        return f"FenceQuery: versions {list(message.versions.values())}"
    if isinstance(message, FenceResponse):
        return "FenceResponse"
    if isinstance(message, LogSurveyQuery):
        return f"LogSurveyQuery: {len(message.positions)} logs"
    if isinstance(message, LogSurveyResponse):
        return f"LogSurveyResponse: {sum(count >= 0 for count in message.skippable)} are quiet"
    if isinstance(message, OccupancyResponse):
        occupied = ", ".join(map(str, message.occupied)) or "none"
        return f"OccupancyResponse: {occupied if message.end else 'cannot tell'}"
    return "OccupancyQuery" if isinstance(message, OccupancyQuery) else ""


def _stored_changes(message: Message) -> str:
    """Return the line for a message that copies stored changes, or else an empty string."""
    if isinstance(message, HistoryResponse):
        content = "later" if message.extent is None else f"{len(message.entries)} changes"
        return f"HistoryResponse: {content}"
    if isinstance(message, HistoryOfferResponse):
        return f"HistoryOfferResponse: {'needed' if message.is_needed else 'not needed'}"
    if isinstance(message, SavedIdsResponse):
        content = "later" if message.ids is None else f"{len(decode_pairs(message.ids))} put ids"
        return f"SavedIdsResponse: {content}"
    is_named = isinstance(
        message, HistoryQuery | HistoryOffer | SavedIdsQuery | EntryQuery | EntryResponse
    )
    return type(message).__name__ if is_named else ""


def _space(message: Message) -> str:
    """Return the line for a notice about disk space, or an empty string for any other message."""
    if isinstance(message, SpaceNotice):
        limit = "" if message.raft_bytes_max is None else ", with a limit for Raft writes"
        return f"SpaceNotice: {SpaceLevel(message.level).name.lower()}{limit}"
    return ""


def _gossip(message: GossipMessage, target: MemberStatusTable | None, host: Host) -> str:
    """Return the line for a gossip message, or an empty string if it carries no news.

    ``target`` is the receiver's current view of the members, or None if the message cannot be
    delivered.
    """
    match message:
        case Probe():
            is_shown = target is None or _brings_news(message.gossip, target)
            return _news("Probe", message.gossip, host) if is_shown else ""
        case ProbeAck():
            is_shown = target is None or _brings_news(message.gossip, target)
            return _news("ProbeAck", message.gossip, host) if is_shown else ""
        case ProbeRequest():
            return _news(f"ProbeRequest of {host(message.target)}", message.gossip, host)
        case ProbeRelayed():
            return _news("ProbeRelayed", message.gossip, host)
        case ProbeNack():
            return "ProbeNack"
        case PushPull():
            return _news("PushPull", message.gossip, host)
        case PushPullResponse():
            return _news("PushPullResponse", message.gossip, host)
        case TopologyPush():
            return "TopologyPush"
        case TopologyDelta():
            return f"TopologyDelta since {message.since}"
        case TopologyPull():
            return f"TopologyPull since {message.epoch}"
    return ""


def _brings_news(news: GossipPayload, target: MemberStatusTable) -> bool:
    current = target.of(news.sender_status.member)
    return bool(news.statuses or news.tables) or (
        current is not None and is_newer_status(current, news.sender_status)
    )


def _status_change(event: str, detail: dict[str, Any], host: Host) -> str:
    """Return the line for a change of member status, or an empty string for any other event."""
    kind, _, state = event.partition("_")
    if kind != "member" or "incarnation" not in detail:
        return ""
    by = f", says {host(detail['by'])}" if detail["by"] else ""
    return f"believes {host(detail['member'])} {state} (incarnation {detail['incarnation']}){by}"


def _news(what: str, news: GossipPayload, host: Host) -> str:
    updates = [_member_status(status, host) for status in news.statuses]
    updates += [f"table {settings.name}" for settings in news.tables]
    status = news.sender_status
    own = f"I am {status.state.name.lower()} (incarnation {status.incarnation})"
    return f"{what}: {'; '.join([own, *updates])}"


def _member_status(status: MemberStatus, host: Host) -> str:
    by = f", says {host(status.by)}" if status.by else ""
    return (
        f"{host(status.member)} {status.state.name.lower()} (incarnation {status.incarnation}){by}"
    )


def _range(message: Message, shown: Callable[[Found], str]) -> str:
    """Return the line for a range query or its response. ``shown`` formats a record."""
    if isinstance(message, RangeQuery):
        start, end = _text(message.start), _text(message.end or b"")
        reverse = " from its end" if message.reverse else ""
        return f"Range {_text(message.partition_key)} {start}..{end}{reverse}"
    if isinstance(message, RangeAnswer):
        rows = [f"{_text(key)}: {shown(decode_found(found))}" for key, found in message.rows]
        return f"Rows {', '.join(rows) or 'none'}"
    return ""


def _record_page(message: Message, shown: Callable[[Found], str]) -> str:
    """Return the line for a message about a page of records. ``shown`` formats a record."""
    if isinstance(message, RecordPageQuery):
        return "RecordPageQuery"
    if isinstance(message, RecordPageAnswer):
        rows = [
            f"{_text(key)}: {shown(decode_found(found)) if found else 'needs a get'}"
            for key, _, found in message.rows
        ]
        return f"RecordPageAnswer: {', '.join(rows) or 'no rows'}"
    if isinstance(message, PageCheckQuery):
        return f"PageCheckQuery: {len(message.hashes)} hashes"
    if isinstance(message, PageCheckResponse):
        result = "refused" if message.unmatched is None else f"{len(message.unmatched)} differ"
        return f"PageCheckResponse: {result}"
    if isinstance(message, PagePartsQuery):
        return f"PagePartsQuery: {len(message.parts)} ranges"
    if isinstance(message, PagePartsResponse):
        count = sum(len(part.rows) for part in message.parts)
        return f"PagePartsResponse: {f'{count} rows' if message.parts else 'refused'}"
    return ""


def _slice_request(body: bytes) -> str:
    """Describe a coordinator's request for a slice of a range."""
    return f"ReplicaRange: I hold {len(decode_chunk_query(body).hashes) // 8}"


def _slice_response(payload: bytes, record: Callable[[bytes], str]) -> str:
    """Describe a replica's response with a slice of a range."""
    answer = decode_chunk_response(payload)
    parts = [f"{_text(sort_key)} = {record(encoded)}" for sort_key, encoded in answer.rows]
    if answer.missing:
        parts.append(f"unknown: {len(answer.missing)}")
    return ", ".join(parts) + (", catching up" if answer.catching_up else "")


def _text(key: bytes) -> str:
    return key.decode("utf-8", "replace")


def _reaping(message: Message, key: Callable[[bytes], str], host: Host) -> str:
    """Describe a message about tombstone removal. ``key`` and ``host`` format names."""

    def generation(of: int) -> str:
        return (
            f"generation {number_of(of)} of {host(raised_by(of))}"
            if of
            else "the initial generation"
        )

    match message:
        case GenerationQuery():
            text = "which generation are you in?"
        case GenerationState(generation=at, adopted=adopted):
            text = f"I am in {generation(at)}" if adopted else "I do not serve the partition yet"
        case ReapPrepare(generation=at, keys=keys):
            text = f"enter {generation(at)} and report your versions of {', '.join(map(key, keys))}"
        case ReapPrepareResponse(keys=stated):
            text = "I have " + ", ".join(map(_stated, stated))
        case ReapCommit(generation=at):
            text = f"{generation(at)} will remove records; persist that"
        case ReapCommitted():
            text = "persisted on disk"
        case ReapDrop(reaped=reaped):
            text = "drop " + ", ".join(
                f"{len(item.retired)} actors of {key(item.key)}" if item.retired else key(item.key)
                for item in reaped
            )
        case _:
            return ""
    return f"Reap: {text}"


def _stated(statement: KeyReport) -> str:
    if statement.has_hint:
        return "a stray record"
    if not statement.version:
        return "nothing"
    return "a reapable version" if statement.is_reapable else "a live version"


def _target_state(target: TargetState) -> str:
    lag = "unknown" if target.lag is None else f"{target.lag / 1_000_000:.2f} s"
    step = f", step {Step(target.step).name}" if target.step else ""
    return f"lag to {target.region} {lag}{step}"
