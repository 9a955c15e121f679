"""Stored samples of leases, stream positions and dead letters, which must remain readable."""

import msgspec

from kvorum.client.locks.lease_record import LeaseRecord
from kvorum.model.tables import DEAD_LETTERS
from kvorum.triggers import DeadLetters
from kvorum.triggers.event import Event
from kvorum.triggers.sources.dynamodb_stream import ShardPosition, StreamPosition

LEASE = (
    b'{"holder":"0a1b","description":"process 7 on a","ttl_us":10000000}\n'
    b'{"stream_arn":"arn","shards":{"one":{"sequence_number":"12","complete_until":1700000000}}}'
)
DEAD_LETTER = (
    b"\x84\xacfailed_at_us\xcf\x00\x06\x0a\x24\x18\x1e\x40\x00\xa5error\xa3bad"
    b"\xaafirst_part\xc4\x26\x84\xa3key\xc4\x01k\xa8sort_key\xc4\x00\xa5index\xa17"
    b"\xa6values\x91\xc4\x01v\xaamore_parts\x00"
)


def test_stored_lease_with_a_stream_position_is_readable():
    lease = LeaseRecord.decode(LEASE)
    assert lease[:3] == ("0a1b", "process 7 on a", 10_000_000)
    position = msgspec.json.decode(lease.payload, type=StreamPosition)
    assert position == StreamPosition("arn", {"one": ShardPosition("12", 1_700_000_000)})


def test_stored_dead_letter_is_readable(client):
    client.create_table(DEAD_LETTERS, resolution="atomic")
    client.table(DEAD_LETTERS).set("jobs/worker", DEAD_LETTER, sort_key="1")
    (letter,) = DeadLetters(client, "jobs", "worker").all()
    assert (letter.event, letter.error) == (Event(b"k", b"", "7", (b"v",)), "bad")
    assert letter.failed_at.timestamp() == 1_700_000_000
