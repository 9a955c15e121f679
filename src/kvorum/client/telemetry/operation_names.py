"""The names under which requests appear in logs and spans."""

import re
from typing import Any, Final

from kvorum.client.ops.control_requests import ControlRequest, GetAfter
from kvorum.client.ops.requests import Put, Request
from kvorum.wire.client_frames import CHANGE, READ_FIRST, TOMBSTONE, TOUCH

# The first flag that a put has decides its name. For example, a touch also has ``TOMBSTONE``.
_PUT_NAMES: Final = (
    (TOUCH, "touch"),
    (CHANGE, "change"),
    (TOMBSTONE, "delete"),
    (READ_FIRST, "set"),
)


def operation_name(request: Request[Any]) -> str:
    """Return a name such as ``get``, ``set``, ``range`` or ``table_create``."""
    if isinstance(request, Put):
        if request.replaces_by_default:
            return "put"
        return next((name for flag, name in _PUT_NAMES if request.flags & flag), "put")
    if isinstance(request, ControlRequest) and not isinstance(request, GetAfter):
        message = type(request.query).__name__.removesuffix("Query")
        return re.sub(r"\B([A-Z])", r"_\1", message).lower()
    return "get"
