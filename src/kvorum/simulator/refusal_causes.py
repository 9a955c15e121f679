"""Recognizes the causes of refusals that simulated operators and checkers must tell apart."""

from enum import Enum

from kvorum.errors import KvorumError
from kvorum.model.cluster import lost_regions


# Text as a code: these causes share their error codes with others, so a client sees the difference
# only in the text.
class RefusalCause(Enum):
    """A cause, and the phrases of which its error messages contain one."""

    FENCED = (lost_regions.GIVEN_UP,)
    REGION_REACHABLE = ("so the region is not lost",)
    IMPOSSIBLE_CHANGE = (
        "fewer than n=",
        "there is no member",
        "nothing to recover",
        "is the last member",
        "is the last region",
        "there is no region",
        "was declared lost",
        "no node would be left in",
    )

    def explains(self, error: KvorumError) -> bool:
        return any(phrase in str(error) for phrase in self.value)
