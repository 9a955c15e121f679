"""The distance functions, and the selection of the nearest rows, in plain Python.

A row's *rank* is its score if lower scores are better, and otherwise the negated score. Ranks are
computed with 64-bit floats, and rounded to the precision of 32-bit floats. Rows of equal rank are
ordered by their sort keys, so every replica selects the same rows in the same order.
"""

from collections.abc import Iterator, Sequence
from math import dist, frexp, fsum, inf, ldexp, sqrt
from operator import mul
from typing import Final

from kvorum.dynamodb.operations.store.vector_entries import unpacked
from kvorum.dynamodb.operations.vectors.vector_set import Block
from kvorum.wire.messages.vectors import Candidate

COSINE: Final = "COSINE"
DOT_PRODUCT: Final = "DOT_PRODUCT"
EUCLIDEAN: Final = "EUCLIDEAN"
MANTISSA_BITS: Final = 24  # Of a 32-bit float.
STEP_COMPONENTS: Final = 8192  # Plain Python handles this many components in about a millisecond.


def rounded(rank: float) -> float:
    """Round to the precision of a 32-bit float, without the limits on its exponent."""
    mantissa, exponent = frexp(rank)
    return ldexp(round(ldexp(mantissa, MANTISSA_BITS)), exponent - MANTISSA_BITS)


def score_of(rank: float, distance: str) -> float:
    """Return the score that the API reports for a rank."""
    return 0.0 - rank if distance == DOT_PRODUCT else rank


class Scorer:
    """Finds the ``count`` rows that are nearest to a search vector, one block at a time."""

    def __init__(self, vector: bytes, distance: str, count: int) -> None:
        self.best: list[Candidate] = []  # In ascending order.
        self._count = count
        self._distance = distance
        self._query = unpacked(vector)
        self._query_square = fsum(map(mul, self._query, self._query))
        self._width = len(vector)

    def rank(self, vector: bytes | bytearray) -> float:
        """Return the rank of one vector."""
        components = unpacked(vector)
        if self._distance == EUCLIDEAN:
            return rounded(dist(components, self._query))
        product = fsum(map(mul, components, self._query))
        if self._distance == DOT_PRODUCT:
            return rounded(-product)
        lengths = sqrt(fsum(map(mul, components, components)) * self._query_square)
        # A vector of length zero has no direction, and counts as orthogonal to all vectors.
        return rounded(min(max(1 - product / lengths, 0.0), 2.0)) if lengths else 1.0

    def add(self, block: Block, offsets: Sequence[int]) -> Iterator[None]:
        """Consider the rows of a block at ``offsets``. Yield after each short step."""
        width, step = self._width, max(1, STEP_COMPONENTS // len(self._query))
        for first in range(0, len(offsets), step):
            some = offsets[first : first + step]
            ranks = [self.rank(block.vectors[at * width : (at + 1) * width]) for at in some]
            self._keep_best(block, some, ranks)
            yield

    @property
    def _worst_rank(self) -> float:
        """The rank beyond which no row can be among the best any more."""
        return self.best[-1][0] if len(self.best) == self._count else inf

    def _keep_best(self, block: Block, offsets: Sequence[int], ranks: Sequence[float]) -> None:
        worst = self._worst_rank
        for offset, rank in zip(offsets, ranks, strict=True):
            if rank <= worst:
                sort_key, item_key, _ = block.rows[offset]
                self.best.append((rank, sort_key, item_key))
        self.best.sort()
        del self.best[self._count :]
