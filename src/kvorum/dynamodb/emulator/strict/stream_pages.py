"""Makes GetRecords return an empty page before each run of pages with records."""

from typing import Final

import msgspec

from kvorum.dynamodb.emulator.behaviors import Behavior
from kvorum.dynamodb.emulator.explanations import Explainer
from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.leader_functions import encode
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.request_validation import decode
from kvorum.dynamodb.operations.streams.operations import GetRecords

# The middle field of a shard iterator, which the API ignores. The second form marks an iterator
# that has had its empty page.
PLAIN: Final = "|1|"
MARKED: Final = "|2|"


class _Page(msgspec.Struct, rename="pascal"):
    records: list[msgspec.Raw]
    next_shard_iterator: str | msgspec.UnsetType = msgspec.UNSET


def get_records(call: ApiCall, operation: Operation, explainer: Explainer) -> Steps[bytes]:
    """Run GetRecords, and withhold its records unless the iterator is marked."""
    iterator = decode(GetRecords, call.body).shard_iterator
    response = yield from operation(call)
    explainer.on_follow_up(iterator)
    page = msgspec.json.decode(response, type=_Page)
    if not page.records:
        return response
    if PLAIN in iterator:
        page = _Page([], iterator)
        explainer.add(
            Behavior.EMPTY_STREAM_PAGES,
            f"GetRecords on {iterator.partition('/')[2].partition('/')[0]} returned an empty page "
            "before its records",
            "continue with NextShardIterator, because an empty page does not mean that the shard "
            "has no more records",
            [iterator.replace(PLAIN, MARKED)],
        )
    if page.next_shard_iterator is not msgspec.UNSET:
        page.next_shard_iterator = page.next_shard_iterator.replace(PLAIN, MARKED)
    return encode(page)
