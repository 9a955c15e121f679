"""Lets SearchVectors see the old images of changed items, because AWS updates its indexes later.

A search has no range of keys that could cover an image. The images are therefore used up by the
first search whose results they change.
"""

from kvorum.dynamodb.emulator.explanations import Explainer
from kvorum.dynamodb.emulator.strict.stale_reads import StaleReads, explain_stale, is_shown
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.request_types import SearchVectors
from kvorum.model.users import AccessLevel


def stale_response(
    call: ApiCall, request: SearchVectors, current: bytes, stale: StaleReads, explainer: Explainer
) -> Steps[bytes]:
    """Return the response of a lagging index, given the ``current`` response of the search."""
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
