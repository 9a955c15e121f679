"""Puts old images of changed items into responses of GetItem, BatchGetItem and SearchVectors."""

from kvorum.dynamodb.emulator.explanations import Explainer
from kvorum.dynamodb.emulator.item_calls import Document, ItemCall, Part, current_items, storage_key
from kvorum.dynamodb.emulator.strict.stale_reads import StaleReads, explain_stale, is_shown
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.items.single_item import check_read
from kvorum.dynamodb.operations.leader_functions import decode_item
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.attribute_values import Item
from kvorum.dynamodb.operations.schema.request_types import SearchVectors
from kvorum.model.users import AccessLevel


def show_old_images(
    call: ApiCall, gets: ItemCall, response: Document, stale: StaleReads, explainer: Explainer
) -> Steps[None]:
    """Change the response to a GetItem or BatchGetItem that is not strongly consistent."""
    engine_key = call.node.requests.locator.engine_key
    for name in dict.fromkeys(part.table_name for part in gets.parts):
        parts = [part for part in gets.parts if part.table_name == name]
        table = parts[0].table
        unprocessed = response.get("UnprocessedKeys", {}).get(name, {}).get("Keys", [])
        skipped = {storage_key(table, key) for key in unprocessed}
        read = {engine_key(table.id, *part.key): part for part in parts if part.key not in skipped}
        images = {} if parts[0].member.consistent_read else stale.images(table, None)
        covered = {position: images[position] for position in read if position in images}
        explain_stale(covered.values(), None, explainer, f"{gets.name} on {table.name}")
        old = {
            position: images.pop(position).json
            for position, image in covered.items()
            if is_shown(image, None, explainer)
        }
        if not old:
            continue
        # The items in the response may lack their keys, so all are replaced.
        current = yield from current_items(call, [*read.values()])
        shown = [old.get(position, json) for position, json in zip(read, current, strict=True)]
        items = _projected(parts[0], shown)
        if gets.name == "BatchGetItem":
            response["Responses"][name] = items
        elif items:
            response["Item"] = items[0]
        else:
            response.pop("Item", None)


def _projected(part: Part, shown: list[bytes | None]) -> list[Item]:
    projection, _ = check_read(part.member, [])
    items = [decode_item(json) for json in shown if json]
    return items if projection is None else [projection.of(item) for item in items]


def stale_response(
    call: ApiCall, request: SearchVectors, current: bytes, stale: StaleReads, explainer: Explainer
) -> Steps[bytes]:
    """Return the response of a lagging index, given the ``current`` response of the search.

    AWS updates vector indexes after the write. A search has no range of keys that could cover an
    image, so the images are used up by the first search whose results they change.
    """
    # Imported on first use, because most nodes never search and should start without the cost.
    from kvorum.dynamodb.operations.vectors.search import search_vectors

    table = yield from call.api.catalog.find(call, request.table_name, AccessLevel.READ)
    index = table.index(request.index_name)
    images = stale.images(table, index)
    subject = f"SearchVectors on the index {index.name} of {table.name}"
    # A trial may allow only the images of the program's current call, or only the others.
    shown = {key: image for key, image in images.items() if is_shown(image, index, explainer)}
    prevented = {key: image for key, image in images.items() if key not in shown}
    for group in filter(None, (prevented, shown)):
        response = yield from search_vectors(call, {key: one.json for key, one in group.items()})
        if response == current:
            continue
        explain_stale(group.values(), index, explainer, subject)
        if group is shown:
            for key in shown:
                images.pop(key, None)
            return response
    return current
