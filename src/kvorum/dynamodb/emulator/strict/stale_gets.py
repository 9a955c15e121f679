"""Puts the old images of changed items into the responses of GetItem and BatchGetItem."""

from kvorum.dynamodb.emulator.explanations import Explainer
from kvorum.dynamodb.emulator.item_calls import Document, ItemCall, Part, current_items, storage_key
from kvorum.dynamodb.emulator.strict.stale_reads import StaleReads, explain_stale, is_shown
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.items.operations import check_read
from kvorum.dynamodb.operations.leader_functions import decode_item
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.attribute_values import Item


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
