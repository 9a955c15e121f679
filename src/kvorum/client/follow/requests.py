"""The requests of a consumer, and the stored form of its lease."""

from typing import Any, Final

import msgspec

from kvorum.base.durations import OVERTIME
from kvorum.client.arguments import PutOptions, table_name
from kvorum.client.ops.consumer_polls import ConsumerPoll, ServingNode
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.client.ops.requests import Put, make_put
from kvorum.client.results import Found
from kvorum.errors import BadRequest
from kvorum.model.consumers import ConsumerId, consumer_name_error, consumer_of
from kvorum.wire.client_frames import TOMBSTONE, WHOLE_RECORD
from kvorum.wire.codec import MessageInvalid
from kvorum.wire.messages.consumers import (
    CandidatesAnswer,
    CandidatesQuery,
    ConsumerAnswer,
    ConsumerDrop,
    ConsumerEntry,
    ConsumerList,
    ConsumerOpen,
)

LEASE_KEY: Final = b"lease"
WITH_RETRY: Final = PutOptions(retry=True)

RecordKey = tuple[bytes, bytes]  # A partition key and a sort key.


class Lease(msgspec.Struct, array_like=True):
    """The only value in a consumer's lease table, encoded with msgpack."""

    holder: bytes = b""  # The random id of the active worker, or empty if there is none.
    ends_at: int = 0  # When other workers may take over, as a wall clock time in microseconds.
    duration: int = 0  # The holder's lease duration in microseconds.
    index: int = 0  # The index of the latest batch.
    open_keys: list[RecordKey] = []  # Keys that may have been delivered without a receipt.
    # While ``skip_existing`` is in progress, the consumer's creation time, and otherwise 0.
    skip_before: int = 0
    # Whether the consumer has to start from the beginning, because of a restore or of ``loss``.
    must_start_anew: bool = False
    footprint: bytes = b""  # The disks and regions that have the receipts. Only nodes decode it.
    loss: str = ""  # Why receipts may have been lost.


def decode_lease(found: Found[bytes]) -> Lease | None:
    """Return the lease that a get has found, or None if it was never written."""
    try:
        return msgspec.msgpack.decode(found.data[0], type=Lease) if found else None
    except msgspec.DecodeError as error:
        raise BadRequest(
            f"the consumer's lease is invalid ({error}); use anew=True to restart the "
            "consumer from the beginning"
        ) from None


def make_lease_put(consumer: ConsumerId, lease: Lease, context: bytes) -> Put[Any]:
    """Return a put of the lease that succeeds only if the lease is still as ``context`` says."""
    encoded = msgspec.msgpack.encode(lease)
    return make_put(consumer.lease_table, LEASE_KEY, encoded, context, b"", WITH_RETRY)


def make_receipt_put(consumer: ConsumerId, key: RecordKey, record: bytes) -> Put[Any]:
    put: Put[Any] = Put(
        consumer.receipts_table, *key, record, b"", TOMBSTONE | WHOLE_RECORD, WITH_RETRY
    )
    put.brief = True
    return put


def consumer_in(answer: ConsumerAnswer) -> ConsumerId:
    """Return the first consumer of a response."""
    consumer = consumer_of(answer.consumers[0].receipts_table) if answer.consumers else None
    if consumer is None:
        raise MessageInvalid("a response does not name the consumer that was requested")
    return consumer


def entries_named(answer: ConsumerAnswer, name: str) -> list[ConsumerEntry]:
    """Return the entries of a response whose consumer has this name."""
    return [
        entry
        for entry in answer.consumers
        if (consumer := consumer_of(entry.receipts_table)) is not None and consumer.name == name
    ]


def checked_name(name: str) -> str:
    """Return the name of a consumer. Raises ``BadRequest`` if it is invalid."""
    if problem := consumer_name_error(name):
        raise problem
    return name


def make_open_request(
    table: str, name: str, create: bool, skips_existing: bool = False
) -> ControlRequest[ConsumerAnswer]:
    query = ConsumerOpen(0, b"", checked_name(name), create, skips_existing)
    return _slow(query, table_name(table))


def make_drop_request(table: str, name: str) -> ControlRequest[ConsumerAnswer]:
    return _slow(ConsumerDrop(0, b"", checked_name(name)), table_name(table))


def make_list_request(table: str | None, with_backlog: bool) -> ControlRequest[ConsumerAnswer]:
    return _slow(ConsumerList(0, b"", with_backlog), "" if table is None else table_name(table))


def _slow(query: Any, table: str) -> ControlRequest[ConsumerAnswer]:
    request = ControlRequest(query, ConsumerAnswer, table)
    request.hedge_delay_us = OVERTIME.us
    return request


def make_candidates_request(
    consumer: ConsumerId,
    limit: int,
    wait: int,
    timeout: int,
    node: ServingNode,
    footprint: bytes,
    is_repeated: bool,
    confirms_end: bool,
) -> ControlRequest[CandidatesAnswer]:
    """Return the request for keys that await delivery, waiting up to ``wait`` microseconds.

    ``is_repeated`` promises that an empty response will not be taken for the end of the changes.
    With ``confirms_end``, an empty response reflects all acknowledged writes.
    """
    query = CandidatesQuery(0, consumer.receipts_table, limit, -(-wait // 1000))
    query.may_skip = is_repeated and node.is_kept
    query.confirms_end, query.footprint = confirms_end, footprint
    request = ConsumerPoll(query, CandidatesAnswer, "", node)
    request.hedge_delay_us = wait + OVERTIME.us
    request.timeout = request.hedge_delay_us + timeout
    return request
