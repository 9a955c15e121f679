"""Warns that a listing or a range read may lack records.

A get reports a weak quorum in its ``Found``. An omitted record has no ``Found``, so these reads use
a Python warning.
"""

import warnings
from collections.abc import Callable
from typing import Final

from kvorum.errors import IncompleteReadWarning
from kvorum.wire.client_frames import FALLBACK_READ, MAY_MISS

CAUSES: Final = {
    FALLBACK_READ: "too few of their owners could be read",
    MAY_MISS: "a replica that was read is still catching up",
}


def _warn(warning: IncompleteReadWarning) -> None:
    # ``warnings.warn`` would report only the first affected read in the life of the process.
    warnings.warn_explicit(warning, IncompleteReadWarning, "kvorum", 0)


class ReadCaveats:
    """The warnings of one listing or range read. Each cause is reported once."""

    def __init__(self, table: str) -> None:
        self._table = table
        self._reported = 0
        self.warn: Callable[[IncompleteReadWarning], None] = _warn

    def add(self, flags: int) -> None:
        """Report the causes that the flags of a response name."""
        for flag, cause in CAUSES.items():
            if flags & flag & ~self._reported:
                self._reported |= flag
                self.warn(
                    IncompleteReadWarning(
                        f"records of table {self._table!r} may be missing or out of date, because "
                        f"{cause}; read them again when kvorum status reports a healthy cluster"
                    )
                )


def warn_of_unconfirmed_list(subjects: str) -> None:
    """Warn that a node may have missed changes to the tables, users or consumers."""
    _warn(
        IncompleteReadWarning(
            f"the list of {subjects} may be incomplete or out of date, because the node has a new "
            "disk or cannot reach a majority of the voters; list them again when kvorum status "
            "reports a healthy cluster"
        )
    )
