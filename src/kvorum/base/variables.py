"""Reads environment variables, and names those that configure clients."""

import os
from typing import Final

from kvorum.base.text_encoding import bare

NODES_VARIABLE: Final = "KVORUM_NODES"
SECURE_VARIABLE: Final = "KVORUM_SECURE"
ZONE_VARIABLE: Final = "KVORUM_ZONE"
REGION_VARIABLE: Final = "KVORUM_REGION"
TRACING_VARIABLE: Final = "KVORUM_TRACING"


def variable(*names: str) -> str:
    """Return the first of these variables that has a value, or else an empty string.

    The quotes and whitespace around a value are removed, and an empty value counts as unset.
    """
    return next(filter(None, (bare(os.environ.get(name, "")) for name in names)), "")
