"""What a cluster needs for vector indexes: NumPy, and a longer timeout."""

from importlib.util import find_spec
from typing import Final

from kvorum.dynamodb.operations.errors import invalid
from kvorum.protocol.core import Core

# A search may take this many request timeouts, because it may have to read all vectors from disk.
SEARCH_TIMEOUTS: Final = 5
# Completes a sentence about a node.
NEEDS_NUMPY: Final = (
    "cannot import NumPy, which a cluster needs for vector search. Run `pip install"
    " 'kvorum[vector]'` on every node, and restart the nodes that have reported this error"
)


def is_single_node(core: Core) -> bool:
    """Return whether the node is alone, as in development, where a search may do without NumPy."""
    return len(core.ring.topology.members) == 1


def check_cluster(core: Core) -> None:
    """Raise ``Failure`` unless a vector index may be created."""
    if not is_single_node(core) and find_spec("numpy") is None:
        raise invalid(f"This node {NEEDS_NUMPY}")
