"""Lets a test enable fault points by name."""

from kvorum.base.fault_points import POINTS, Faults


class Died(Exception):
    """The node was killed at a fault point."""


class HitsAt(Faults):
    """Fires the named fault points every time, and no others."""

    __slots__ = ("names",)

    def __init__(self, *names: str) -> None:
        assert all(name in POINTS for name in names), names
        self.names = names

    def hit(self, name: str) -> bool:
        return name in self.names

    def crash(self, name: str) -> None:
        if name in self.names:
            raise Died(name)
