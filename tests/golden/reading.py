"""Decodes a golden sample with the current code into plain data, as stored in the index."""

from types import SimpleNamespace
from typing import Any

import msgspec

from kvorum.model.cluster.topology import decode_topology
from kvorum.model.records.causal_context import check_context, context_clock, context_dots
from kvorum.model.records.hint import decode_hint
from kvorum.model.records.merge import dot_set_of
from kvorum.model.records.record import Value, check_record, head_of, split_values
from kvorum.model.records.stored_record import checked_record_offset, local_dot_of, partition_key_of
from kvorum.model.records.version_vector import DotSet
from kvorum.storage.identity import read_identity
from kvorum.wire import client_frames, framing
from kvorum.wire.batch_client import Link, ReplyHandler
from kvorum.wire.batch_server import BatchHandler, BatchServer
from kvorum.wire.codec import decode_control, decode_hello, decode_reply
from kvorum.wire.framing import FrameReader
from kvorum.wire.messages.ranges import decode_chunk_query
from kvorum.wire.scan_result import decode_scan_result
from tests.golden.samples import KEY

Fields = dict[str, Any]


def read(name: str, body: bytes) -> Fields:
    """Return the decoded fields of the sample ``kind/name``."""
    fields: Fields = plain(READERS[name.partition("/")[0]](body))
    return fields


def plain(value: Any) -> Any:
    """Convert a value to JSON types. Bytes become hex, and structs become objects."""
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, msgspec.Struct):
        fields = {item: plain(getattr(value, item)) for item in value.__struct_fields__}
        return {"is": type(value).__name__, **fields}
    if isinstance(value, list | tuple):
        return [plain(item) for item in value]
    if isinstance(value, dict):
        return {str(key): plain(item) for key, item in value.items()}
    return value


def payload_of(framed: bytes) -> bytes:
    (payload,) = FrameReader(1 << 24).feed(framed)
    return payload


def read_message(framed: bytes) -> Any:
    payload = payload_of(framed)
    if payload[0] == framing.HELLO:
        return decode_hello(payload)
    if payload[0] in (framing.WELCOME, framing.REJECT):
        return decode_reply(payload)
    return decode_control(payload)


def read_identity_file(body: bytes) -> Any:
    folder: Any = SimpleNamespace(names=lambda: ["identity"], read=lambda name: body)
    return read_identity(folder)


def split_by_lengths(body: bytes, *lengths: int) -> list[bytes]:
    """Split ``body`` into pieces of the given lengths, followed by the remainder."""
    pieces = []
    for length in lengths:
        pieces.append(body[:length])
        body = body[length:]
    return [*pieces, body]


def read_request(framed: bytes) -> Fields:
    payload = payload_of(framed)
    if payload[0] == framing.PUT:
        head = client_frames.unpack_put(payload, 0)
        rest = split_by_lengths(
            payload[client_frames.PUT_HEAD_BYTES :], head[2], head[8], head[10], head[7]
        )
    elif payload[0] == framing.GET:
        head = client_frames.unpack_get(payload, 0)
        rest = split_by_lengths(payload[client_frames.GET_HEAD_BYTES :], head[2])
    elif payload[0] == framing.PUT_OK:
        head = client_frames.unpack_put_ok(payload, 0)
        rest = split_by_lengths(
            payload[client_frames.PUT_OK_HEAD_BYTES :], client_frames.ACK_BYTES * head[2]
        )
    elif payload[0] == framing.GET_OK:
        head = client_frames.unpack_get_ok(payload, 0)
        rest = split_by_lengths(payload[client_frames.GET_OK_HEAD_BYTES :], 2 * head[5], head[6])
    else:
        head = client_frames.unpack_failure(payload, 0)
        rest = [payload[client_frames.FAILURE_HEAD_BYTES :]]
    return {"head": head, "rest": rest}


class _ResponseRecorder(ReplyHandler):
    def __init__(self, responses: list[Any]) -> None:
        super().__init__()
        self.wants_disk = True
        self.responses = responses

    def on_ok(self, peer: int) -> None:
        self.responses.append("ok")

    def on_disk(self, peer: int) -> None:
        self.responses.append("on disk")

    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        self.responses.append([generation, record])

    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        self.responses.append([status, payload])


class _RequestRecorder(BatchHandler):
    def __init__(self) -> None:
        super().__init__()
        self.requests: list[Any] = []

    def position(self) -> int:
        return 0

    def on_put(self, key: bytes, copy: bytes, epoch: int, generation: int) -> int:
        self.requests.append(["put", key, copy, epoch, generation])
        return 0

    def on_cross_region_put(self, key: bytes, copy: bytes, epoch: int, generation: int) -> int:
        self.requests.append(["crossing", key, copy, epoch, generation])
        return 0

    def on_hint(self, key: bytes, body: bytes, epoch: int, generation: int) -> int:
        self.requests.append(["hint", key, body, epoch, generation])
        return 0

    def on_get(self, key: bytes, epoch: int, generation: int, large: bool) -> int:
        self.requests.append(["get", key, epoch, generation])
        return 0

    def on_range(self, key: bytes, body: bytes, epoch: int, generation: int, large: bool) -> int:
        self.requests.append(["range", key, decode_chunk_query(body), epoch, generation])
        return 0


def read_link(framed: bytes) -> Any:
    """Decode a batch as the server does, or responses and durability marks as the sender does."""
    payload = payload_of(framed)
    if payload[0] == framing.BATCH:
        recorder = _RequestRecorder()
        server = BatchServer(recorder, False)
        server.on_batch(payload)
        return {"asked": recorder.requests, "wants a mark": server.take_sync_ack(0) != b""}
    responses: list[Any] = []
    link = Link(2, [], {}, 1 << 20, 1 << 20)
    link.open(0)
    link.put(KEY, b"holding", 4, 5, _ResponseRecorder(responses))
    if payload[2] != 1:
        link.get(KEY, 4, 0, _ResponseRecorder(responses))
        link.get(KEY[:33], 4, 0, _ResponseRecorder(responses))
    link.take_frames(0)
    if payload[0] == framing.BATCH_RESPONSE:
        link.on_responses(payload, 10)
    else:
        link.on_responses(bytes((framing.BATCH_RESPONSE, 0, 3, 0, 1, 0, 0, 0, 0, 0, 0)), 10)
        responses.clear()
        link.on_sync_ack(payload, 0)
    return {"told": responses}


def read_seen(seen: DotSet) -> Fields:
    return {actor.hex(): runs for actor, runs in seen.runs.items()}


VALUE_FIELDS = ("clock", "content_type", "data", "dot", "expiry", "put_id", "tombstone")


def read_record(record: bytes) -> Fields:
    check_record(record)
    values = [Value(packed) for packed in split_values(record)]
    return {
        "flags": head_of(record)[1],
        "seen": read_seen(dot_set_of(record)),
        "values": [{name: getattr(value, name) for name in VALUE_FIELDS} for value in values],
    }


def read_context(context: bytes) -> Fields:
    check_context(KEY, context)
    return {"clock": context_clock(context), "seen": read_seen(context_dots(context))}


def read_stored_record(copy: bytes) -> Fields:
    offset = checked_record_offset(copy)
    return {
        "own": local_dot_of(copy),
        "partition key": partition_key_of(copy),
        "record": read_record(copy[offset:]),
    }


def read_hint(encoded: bytes) -> Fields:
    hint = decode_hint(encoded)
    return {
        "w": hint.w,
        "disks": hint.disks,
        "created": hint.created,
        "owners": hint.owners,
        "holding": read_stored_record(hint.copy),
    }


READERS = {
    "message": read_message,
    "request": read_request,
    "link": read_link,
    "record": read_record,
    "context": read_context,
    "holding": read_stored_record,
    "hint": read_hint,
    "scan": decode_scan_result,
    "identity": read_identity_file,
    "topology": decode_topology,
}
