"""Counts function calls, as a measure of CPU time that does not depend on the machine's load."""

import sys
from collections.abc import Callable


def calls_of(action: Callable[[], object]) -> int:
    """Return how many Python and built-in functions an action calls in this thread.

    Compiled modules report no calls, so a test that uses this needs the mark ``pure``.
    """
    calls = 0

    def count(frame: object, event: str, argument: object) -> None:
        nonlocal calls
        calls += event in ("call", "c_call")

    previous = sys.getprofile()
    sys.setprofile(count)
    try:
        action()
    finally:
        sys.setprofile(previous)
    return calls
