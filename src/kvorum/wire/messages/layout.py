"""Messages that change the layout of a node's records (``features/layout_conversion.py``)."""

from kvorum.wire.messages.base import ChangeRequest, ClientAnswer


class LayoutChange(ChangeRequest, tag=840):
    """Client to node: starts a conversion. The response is ``LayoutChangeAccepted``."""

    request: int
    layout: str  # "table" or "ring"

    is_repeatable = True


class LayoutChangeAccepted(ClientAnswer, tag=841):
    """Confirms that the node converts its records, and continues to do so after a restart."""

    request: int
