"""Decides which missing nodes a backup may count by machine.

A write quorum spans several machines, so a backup can do without all nodes of one machine. That
does not hold for the writes of older releases (``protocol/health/older_writes.py``). A node is
*cleared* if its peers report that it has no such writes. Otherwise each node counts by itself.
"""


class OlderWriteReports:
    """Merges ``has_no_older_writes`` of several responses. A doubt always prevails."""

    def __init__(self) -> None:
        self._confirmed: set[int] = set()
        self._doubted: set[int] = set()
        self._has_silent_node = False

    def add(self, report: dict[int, bool]) -> None:
        # A node reports nothing if no nodes share a machine in its own topology, for example.
        self._has_silent_node |= not report
        for member, has_no_older_writes in report.items():
            (self._confirmed if has_no_older_writes else self._doubted).add(member)

    @property
    def cleared(self) -> frozenset[int]:
        return frozenset(() if self._has_silent_node else self._confirmed - self._doubted)
