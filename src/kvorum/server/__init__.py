"""The real world of a node: the loop, sockets, files, threads and signals."""

import sys
from typing import Any, cast

if "rich" not in sys.modules:
    # structlog looks for rich, to draw tracebacks that no log here has. To import it would be a
    # quarter of a node's start.
    modules = cast(dict[str, Any], sys.modules)
    modules["rich"] = None
    try:
        import structlog  # noqa: F401 (loaded now, while rich is hidden)
    finally:
        del modules["rich"]
