"""Finds the records that a request or a batch will read, and starts to prefetch them.

Frames are only inspected here. A malformed frame is left to its handler, which rejects the frame
after the earlier frames of its connection have been handled.
"""

from contextlib import suppress
from struct import error as struct_error
from typing import Final

from kvorum.model.key_hashing import SORT_KEY_OFFSET, SPACE_HINTS, SPACE_RECORDS
from kvorum.model.records.record import RecordInvalid
from kvorum.protocol.core import Core
from kvorum.storage.engine import MAX_KEY_BYTES
from kvorum.storage.prefetch import Wait
from kvorum.storage.scan_window import Scan
from kvorum.wire import batch_client as batches
from kvorum.wire.client_frames import GET_HEAD_BYTES, LEADER_SCAN, PutRequest, unpack_get
from kvorum.wire.framing import GET, PUT, FrameInvalid
from kvorum.wire.messages.ranges import RangeChunkInvalid, decode_chunk_query
from kvorum.wire.record_runs import unpack_run

MALFORMED: Final = (FrameInvalid, RangeChunkInvalid, RecordInvalid, struct_error)


def prefetch_request(core: Core, payload: bytes, wait: Wait) -> None:
    """Prefetch for a client's get, or for the read before a put."""
    with suppress(*MALFORMED):
        is_scan = False
        if payload[0] == GET:
            _, flags, key_length, _, _, _, _, table_id = unpack_get(payload, 0)
            key_end = GET_HEAD_BYTES + key_length
            partition_key, sort_key = payload[GET_HEAD_BYTES:key_end], payload[key_end:]
            is_scan = flags & LEADER_SCAN != 0
        elif payload[0] == PUT:
            put = PutRequest(payload)
            table_id, partition_key, sort_key = put.table_id, put.partition_key, put.sort_key
        else:
            return
        table = core.registry.live(table_id)
        if table is None:
            return
        kind = core.kinds.get(table.resolution)
        if kind is not None and is_scan:
            kind.prefetch_scan(payload, wait)
            return
        key = core.requests.locator.engine_key(table_id, partition_key, sort_key)
        if _is_replica(core, key) and (kind is None or kind.reads_locally(key)):
            _fetch(core, key, wait)


def prefetch_batch(core: Core, payload: bytes, wait: Wait) -> list[bytes]:
    """Prefetch for a peer's batch. Return the keys of the gets that have to wait."""
    waiting_gets: list[bytes] = []
    position = batches.HEAD_BYTES
    with suppress(*MALFORMED):
        while position < len(payload):
            op, _, key_length, body_length, _, _ = batches.unpack_op_header(payload, position)
            body_at = position + batches.OP_HEADER_BYTES + key_length
            key = payload[body_at - key_length : body_at]
            position = body_at + body_length
            if not _is_record_key(key):
                continue
            if op == batches.OP_HINT or (op == batches.OP_GET and not _is_replica(core, key)):
                core.store.buffer.prefetch(SPACE_HINTS + key[1:], wait, core.env.now)
            elif op == batches.OP_GET:
                if not _fetch(core, key, wait):
                    waiting_gets.append(key)
            elif op in (batches.OP_PUT, batches.OP_CROSS_REGION_PUT):
                _fetch(core, key, wait)
            else:
                _prefetch_body(core, op, key, payload[body_at:position], wait)
    return waiting_gets


def _prefetch_body(core: Core, op: int, key: bytes, body: bytes, wait: Wait) -> None:
    if op == batches.OP_RANGE and _is_replica(core, key):
        query = decode_chunk_query(body)
        core.replica_handler.chunks.prefetch(key, query.end, query.reverse, wait, query.probe_at)
    elif op == batches.OP_RUN:
        _prefetch_run(core, [key for key, _ in unpack_run(body)], wait)
    elif op == batches.OP_APPEND_ENTRIES:
        for kind in core.kinds.values():
            kind.prefetch_entries(core.ring.partition_of_engine_key(key), body, wait)


def _prefetch_run(core: Core, keys: list[bytes], wait: Wait) -> None:
    """Prefetch like ``ReplicaHandler.on_run`` reads: single keys only if their range has any."""
    prefetcher = core.store.buffer.prefetcher
    if prefetcher is None or not keys:
        return
    scan = Scan([(keys[0], keys[-1] + b"\0")], 1, False, 0)

    def fetch_keys() -> None:
        if prefetcher.rows(scan) != []:
            for key in keys:
                _fetch(core, key, wait)

    def on_scanned() -> None:
        fetch_keys()
        wait.finish_one()

    if prefetcher.fetch_scan(scan, Wait(on_scanned)):
        fetch_keys()
    else:
        wait.pending += 1


def _fetch(core: Core, key: bytes, wait: Wait) -> bool:
    return not _is_record_key(key) or core.store.buffer.prefetch(key, wait, core.env.now)


def _is_record_key(key: bytes) -> bool:
    return key[:1] == SPACE_RECORDS and SORT_KEY_OFFSET <= len(key) <= MAX_KEY_BYTES


def _is_replica(core: Core, key: bytes) -> bool:
    return core.partitions.writable[core.ring.partition_of_engine_key(key)] >= 0
