"""The current code reads and writes the stored sample of the summary of a store's records.

``summary/v1.msgpack.xz`` holds the engine rows that describe the records of ``sample_summary``.
Never change the sample. If the format changes, raise its number and add a sample.
"""

import lzma
from pathlib import Path

import msgspec

from kvorum.model.key_hashing import SPACE_RECORDS
from kvorum.model.merkle import MerkleTrees
from kvorum.model.records.record import first_record
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.protocol.replicas.record_summary import (
    encode_amendment,
    load_summary,
    summarize,
    update_summary,
)
from kvorum.protocol.replicas.table_stats import TableStatsIndex
from kvorum.storage.engine import Rows
from kvorum.storage.engines.memory import DurableMemoryEngine
from kvorum.storage.summary import Amendment, Summary, SummaryReplay, SummaryWriter
from kvorum.storage.write_buffer import WriteBuffer
from tests.support.records import dot, value

SAMPLE = Path(__file__).parent / "summary" / "v1.msgpack.xz"
NONCE, POSITION, STALE_LEAF = b"a nonce!", 1234, 40_000
RECORD = encode_stored_record(NO_LOCAL_DOT, b"key", first_record(value(dot(8, 1), b"data")))
# The positions of the small table are stored one by one, and those of the large one as a bitmap.
PREFIXES = {b"smallid\0": (0xFFFF_0001, 7, 0x8000_0000), b"largeid\0": range(0, 9000 * 99, 99)}
KEYS = [
    SPACE_RECORDS + prefix.to_bytes(4, "big") + bytes(12) + table_id + bytes(8)
    for table_id, prefixes in PREFIXES.items()
    for prefix in prefixes
]


def sample_summary() -> Summary:
    trees, table_stats = MerkleTrees(), TableStatsIndex()
    for key in KEYS:
        trees.change(key, None, RECORD)
        table_stats.change(key, None, RECORD)
    table_stats._tables[b"largeid\0"].positions.switch_to_bitmap()
    trees.mark_stale(STALE_LEAF)
    return summarize(trees, table_stats)


def sample_rows() -> Rows:
    writer = SummaryWriter(NONCE, {})
    writer.source = sample_summary
    return writer.on_freeze(POSITION)[2]


def stored_rows() -> Rows:
    return msgspec.msgpack.decode(lzma.decompress(SAMPLE.read_bytes()), type=Rows)


def test_summary_is_encoded_like_the_stored_sample() -> None:
    assert sample_rows() == stored_rows()


def test_stored_sample_yields_the_leaves_and_statistics_of_its_records() -> None:
    engine = DurableMemoryEngine()
    engine.commit([], [], stored_rows())
    replay = SummaryReplay(WriteBuffer(engine), POSITION + 1)
    replay.read_summary(NONCE)
    summary = replay.finish(POSITION, lambda summary, changes: summary)
    trees, table_stats = MerkleTrees(), TableStatsIndex()
    load_summary(summary, trees, table_stats)
    assert (trees.stale_count, trees.first_stale(0)) == (1, STALE_LEAF)
    for table_id, prefixes in PREFIXES.items():
        assert table_stats.of(table_id) == (len(prefixes), len(prefixes) * len(RECORD))
    assert all(table_stats.finds(key) for key in KEYS)
    for key in KEYS:
        trees.change(key, RECORD, None)
    assert not any(trees.leaves)


def test_amendment_is_written_and_read_like_the_sample_of_format_1() -> None:
    sample = bytes.fromhex(
        "9301c414ffff5397ed137601d58d00009e6350d81260752a9193c408736d616c6c69640002ccd6"
    )
    trees, table_stats, keys = MerkleTrees(), TableStatsIndex(), KEYS[:2]
    for key in keys:
        trees.change(key, None, RECORD)
        table_stats.change(key, None, RECORD)
    assert encode_amendment(keys, trees, table_stats) == sample
    assert update_summary({}, iter([Amendment(keys, sample)])) == summarize(trees, table_stats)
