"""Stored samples of leases, stream positions and dead letters, which must remain readable."""

import msgspec
import pytest

import kvorum
from kvorum.model.lease_record import LeaseRecord
from kvorum.model.tables import DEAD_LETTERS
from kvorum.triggers import DeadLetters
from kvorum.triggers.event import Event
from kvorum.triggers.source_table import find_table
from kvorum.triggers.sources.dynamodb_stream import ShardPosition, StreamPosition
from kvorum.triggers.state.feed_position import FeedPayload, ListingPayload, decode_payload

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


def test_stored_dead_letter_of_format_2_is_readable(client, jobs):
    client.create_table(DEAD_LETTERS, resolution="atomic")
    key = "trigger/@" + find_table(client, "jobs").id.hex()
    records = {"#registered/": b"0", "/1": DEAD_LETTER, "#retry/1": b"force", "#superseded/1": b""}
    for rest, value in records.items():
        client.table(DEAD_LETTERS).set(key, value, sort_key="worker" + rest)
    letters = DeadLetters(client, "jobs", "worker")
    letters.check_known()
    (letter,) = letters.all()
    assert (letter.event.key, letter.is_queued, letter.is_superseded) == (b"k", True, True)


def test_stored_feed_position_of_format_2_is_readable():
    payload = FeedPayload.decode(b'{"partitions":3,"checkpoint":"9.1","differences":{"1":2}}')
    checkpoint = bytes.fromhex("789c8b36d031d5b188050006a501ae")
    assert payload.position(payload.base(checkpoint)) == [0, 7, 8]


def test_stored_listing_is_readable_and_is_not_taken_for_a_plain_position():
    stored = (
        b'{"start":"7.1","listed_until":"AWs=",'
        b'"feed":{"partitions":2,"checkpoint":"7.2","differences":{}}}'
    )
    feed = FeedPayload(2, "7.2", {})
    assert decode_payload(stored) == (feed, ListingPayload("7.1", b"\x01k", feed))
    with pytest.raises(kvorum.BadRequest):
        FeedPayload.decode(stored)  # Triggers of 0.9.0 read every payload in this way.
