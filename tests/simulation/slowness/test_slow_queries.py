"""Tests on virtual time that the responses to queries between nodes cross a slow link."""

from pathlib import Path
from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace

import kvorum
from kvorum.base.config import NodeConfig
from kvorum.base.thresholds import (
    KEY_PAGE_BYTES,
    PUT_IDS_PER_ROW,
    RECORD_PAGE_BYTES,
    REPLICA_READ_BYTES,
)
from kvorum.features.atomic.occupancy import LOCAL_TIMEOUT_US
from kvorum.features.atomic.raft.saved_put_ids import PAIR_BYTES
from kvorum.features.listing.gathered_pages import GATHERED_PAGES
from kvorum.features.listing.key_scans import EXAMINED_MAX
from kvorum.features.listing.record_pages import OTHER_BYTES_MAX
from kvorum.protocol.hints.eviction import BYTES_PER_QUERY_MAX
from kvorum.protocol.requests.duplicate_search import MOVED_TIMEOUT_US
from kvorum.protocol.tables.table_rules import TABLES_MAX
from kvorum.testing import Cluster
from kvorum.wire.messages.consumers import CANDIDATES_MAX
from kvorum.wire.messages.listing import ScannedRange, Standing
from kvorum.wire.messages.record_pages import ScannedPart
from kvorum.wire.progress import TRANSFER_US_MAX
from tests.golden.samples import CONTROL_MESSAGES
from tests.support.slow_links import SlowLink, random_values

SAMPLES = {type(message).__name__: message for message in CONTROL_MESSAGES}
CONFIG = NodeConfig()
PARTITIONS = 4096
VALUE = bytes(CONFIG.value_bytes_max)
KEY = bytes(CONFIG.partition_key_bytes_max), bytes(CONFIG.sort_key_bytes_max)
LARGE_NUMBER = 1 << 62
PAGE_ROWS = [(*KEY, bytes(GATHERED_PAGES * RECORD_PAGE_BYTES.value))]


def keys_of_size(size):
    return [KEY] * (size // sum(map(len, KEY)) + 1)


class Case(NamedTuple):
    """A type of query, and its largest response with the default settings."""

    query: str
    # The fields in which the response is larger than its golden sample.
    fields: dict[str, Any] = {}
    # The default is the shortest timeout that progress extends.
    timeout_us: int = LOCAL_TIMEOUT_US
    # The module that sends the query with ``has_fallback``, if any.
    fallback_in: str = ""


# The cases, by the type of the response.
CASES = {
    "AppliedResponse": Case(
        "AppliedQuery", {"applied": dict.fromkeys(range(PARTITIONS), (LARGE_NUMBER, LARGE_NUMBER))}
    ),
    "ChangesAnswer": Case(
        "ChangesQuery", {"changes": [(0, 1, 1, False, b"key", VALUE)], "details": [(1, VALUE)]}
    ),
    "ControlRefused": Case("ChangesQuery"),
    "CoverageResponse": Case("CoverageQuery", {"states": bytes(BYTES_PER_QUERY_MAX // 16)}),
    "DescriptionResponse": Case("DescriptionQuery", {"description": VALUE}),
    "EntryResponse": Case("EntryQuery", {"entry": 2 * VALUE}),
    "FenceResponse": Case("FenceQuery"),
    "ForgetResponse": Case("ForgetQuery"),
    "HistoryOfferResponse": Case("HistoryOffer"),
    "HistoryResponse": Case("HistoryQuery", {"entries": [(bytes(8), 1, 2 * VALUE)]}),
    "KeyScanResponse": Case(
        "KeyScanQuery",
        {"ranges": [ScannedRange(b"", min(Standing), keys_of_size(KEY_PAGE_BYTES.value), [], [])]},
    ),
    "LoadResponse": Case("LoadQuery"),
    "LocalCandidates": Case(
        "LocalCandidatesQuery", {"candidates": [(*KEY, bytes(64))] * CANDIDATES_MAX}
    ),
    "LocalRecord": Case("LocalRead", {"record": VALUE, "hint": VALUE}),
    "LogSurveyResponse": Case(
        "LogSurveyQuery",
        {"skippable": [-1] * PARTITIONS, "times": dict.fromkeys(range(PARTITIONS), LARGE_NUMBER)},
    ),
    "OccupancyResponse": Case(
        "OccupancyQuery", {"occupied": [*range(PARTITIONS)]}, fallback_in="occupancy.py"
    ),
    "PageCheckResponse": Case(
        "PageCheckQuery",
        {"unmatched": [LARGE_NUMBER] * EXAMINED_MAX, "others": keys_of_size(OTHER_BYTES_MAX)},
    ),
    "PagePartsResponse": Case("PagePartsQuery", {"parts": [ScannedPart(b"", PAGE_ROWS, [0], [])]}),
    "PutIdResponse": Case("PutIdQuery", {}, MOVED_TIMEOUT_US, "duplicate_search.py"),
    "ReplicaReadResponse": Case(
        "ReplicaReadQuery", {"results": [bytes(REPLICA_READ_BYTES.value), VALUE]}
    ),
    "ReplicationDone": Case("ReplicationQuery", fallback_in="replication_wait.py"),
    "SavedIdsResponse": Case("SavedIdsQuery", {"ids": bytes(PAIR_BYTES * PUT_IDS_PER_ROW.value)}),
    "Stamp": Case("StampQuery"),
    "TablesUpdated": Case(
        "TablesUpdate", {"sizes": [(bytes(8), LARGE_NUMBER, LARGE_NUMBER)] * TABLES_MAX}
    ),
}


def test_every_type_of_response_has_a_case():
    with Cluster() as cluster:
        node = cluster._world.process(1).node
        handlers, on_response = node.message_handlers, node.queries.on_response
        assert {kind.__name__ for kind in handlers if on_response in handlers[kind]} == set(CASES)


def test_every_query_with_a_fixed_timeout_has_a_case():
    sources = Path(kvorum.__file__).parent.rglob("*.py")
    callers = {path.name for path in sources if "has_fallback=True" in path.read_text()}
    assert callers == {case.fallback_in for case in CASES.values() if case.fallback_in}


@pytest.mark.long
@pytest.mark.parametrize("name", CASES)
def test_largest_response_crosses_a_link_of_one_megabit(name):
    case, results = CASES[name], []
    query, response = SAMPLES[case.query], replace(SAMPLES[name], **CASES[name].fields)

    def respond(member, received):
        query_id = getattr(received, received.__struct_fields__[0])
        return replace(response, **{response.__struct_fields__[0]: query_id})

    with Cluster(2) as cluster:
        world = cluster._world
        world.process(2).node.message_handlers[type(query)] = [respond]
        SlowLink(cluster, 1, "b")
        asker, has_fallback = world.process(1), bool(case.fallback_in)
        ask = asker.node.queries.ask
        asker.node.timers.at(
            0, lambda: ask(2, query, type(response), results.append, case.timeout_us, has_fallback)
        )
        world.schedule.run_until(cluster.now + TRANSFER_US_MAX, lambda: bool(results))
    assert [type(result) for result in results] == [type(response)]


@pytest.mark.long
@pytest.mark.parametrize("nodes", [3, 6])
@pytest.mark.parametrize(
    ("mbit", "count", "size"),
    [(2, 400, 10_000), (1, 400, 10_000), (1, 1, 600_000), (1, 3, 2 << 20)],
)
def test_change_feed_crosses_a_slow_link_between_regions_once(nodes, mbit, count, size):
    with Cluster(nodes, regions=("eu", "us")) as cluster:
        client, values = cluster.client(), random_values(count, size)
        client.create_table("t", resolution="atomic")
        client.table("t").set_many(values)
        cluster.sleep(5)
        remote = "abcdefghijkl"[nodes : 2 * nodes]
        link, received = SlowLink(cluster, mbit, remote), []
        with cluster.client(remote[0]).table("t").changes("reader", timeout_seconds=60) as feed:
            for change in feed:
                received.append((change.key.decode(), change.value))
                if len(received) == count:
                    break
        assert dict(received) == values
        link.check(values)
