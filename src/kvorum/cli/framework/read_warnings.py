"""Prints the client's warnings about incomplete reads."""

import sys
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kvorum.cli.framework.output import out
from kvorum.cli.framework.stdio import write_line
from kvorum.errors import IncompleteReadWarning

PARTIAL_READ_NOTE: Final = (
    "too few up-to-date owners could be read before the write, so a value that only the other "
    "owners have may survive it"
)


@contextmanager
def printed_warnings() -> Iterator[list[warnings.WarningMessage]]:
    """Collect the block's warnings, and print them to standard error, even with ``--json``."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", IncompleteReadWarning)
        try:
            yield caught
        finally:
            for warning in caught:
                out.clear_progress()
                write_line(sys.stderr, f"warning: {warning.message}")
