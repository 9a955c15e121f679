"""The runtime of a real node: event loop, sockets, files, threads and signals."""

import sys
from typing import Any, cast

if "rich" not in sys.modules:
    # structlog imports rich if it is installed, to render tracebacks in a style that we do not use.
    # Hide rich, because importing it would take a quarter of the node's startup time.
    modules = cast(dict[str, Any], sys.modules)
    modules["rich"] = None
    try:
        import structlog  # noqa: F401 (loaded now, while rich is hidden)
    finally:
        del modules["rich"]
