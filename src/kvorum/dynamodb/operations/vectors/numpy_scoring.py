"""The arithmetic of ``scoring.py`` with NumPy, which is an optional dependency.

Products of 32-bit floats are fast, but their rounding errors could change the result, for example
among vectors that are far from the origin and close to each other. They are therefore used only to
rule out rows, with a margin for the largest possible error. The few remaining rows are ranked with
64-bit floats.
"""

from collections.abc import Iterator, Sequence
from math import sqrt
from typing import Final

import numpy as np
from numpy.typing import NDArray

from kvorum.base.overrides import override
from kvorum.dynamodb.operations.vectors.scoring import (
    COSINE,
    DOT_PRODUCT,
    EUCLIDEAN,
    Scorer,
    rounded,
)
from kvorum.dynamodb.operations.vectors.vector_set import Block

# Twice the relative error of one operation on 32-bit floats. The factor leaves room for the errors
# of the 64-bit arithmetic, and for the rounding of ranks.
EPSILON: Final = 2.0**-23
UNDERFLOW: Final = 2.0**-126  # The largest absolute error of a result that is close to zero.
STEP_COMPONENTS: Final = 48 << 10  # How many components one step ranks with 64-bit floats.

Floats = NDArray[np.float64]
Matrix = NDArray[np.float32]


class NumpyScorer(Scorer):
    """Scores a whole block with one call of NumPy."""

    def __init__(self, vector: bytes, distance: str, count: int) -> None:
        super().__init__(vector, distance, count)
        self._exact: Floats = np.frombuffer(vector, "<f4").astype(np.float64)
        # Summed like the rows in ``_ranks``, so that a vector's distance from itself is exactly 0.
        self._exact_square = float((self._exact * self._exact).sum())
        self._length = sqrt(self._exact_square)
        self._direction = (self._exact / (self._length or 1.0)).astype(np.float32)

    @override
    def add(self, block: Block, offsets: Sequence[int]) -> Iterator[None]:
        close = self._close_rows(block, offsets)
        step = STEP_COMPONENTS // len(self._exact)
        for first in range(0, len(close), step):
            if first:
                yield
            some = close[first : first + step]
            ranks = self._ranks(self._matrix(block)[some].astype(np.float64))
            self._keep_best(block, some, [rounded(rank) for rank in ranks.tolist()])
        yield

    def _matrix(self, block: Block) -> Matrix:
        """Return a view of a block, which cannot change its size for as long as the view exists."""
        return np.frombuffer(block.vectors, "<f4").reshape(len(block.rows), -1)

    def _close_rows(self, block: Block, offsets: Sequence[int]) -> list[int]:
        """Return those of ``offsets`` whose rows may be among the best."""
        matrix = self._matrix(block)
        if block.norms is None:
            block.norms = np.sqrt(np.einsum("ij,ij->i", matrix, matrix, dtype=np.float64))
        chosen = slice(None) if len(offsets) == len(matrix) else np.array(offsets, np.intp)
        with np.errstate(all="ignore"):
            # Unlike ``@``, vecdot starts no threads, which would compete with the event loop.
            products = np.vecdot(matrix, self._direction)[chosen].astype(np.float64)
            low, high = self._bounds(products, block.norms[chosen])
            is_known = np.isfinite(products + low + high)  # False after an overflow, for example.
        worst = self._worst_rank
        if len(self.best) < self._count <= len(high):
            worst = np.partition(np.where(is_known, high, np.inf), self._count - 1)[self._count - 1]
        return [offsets[at] for at in np.flatnonzero((low <= worst) | ~is_known).tolist()]

    def _bounds(self, products: Floats, norms: Floats) -> tuple[Floats, Floats]:
        """Return bounds on the ranks of rows, given their products with the query's direction."""
        error = (len(self._exact) + 4) * (EPSILON * norms + UNDERFLOW)
        most, least, length = products + error, products - error, self._length
        if self._distance == DOT_PRODUCT:
            return -length * most, -length * least
        if self._distance == COSINE:
            return 1 - most / norms - EPSILON, 1 - least / norms + EPSILON
        squares = norms * norms + length * length
        low = squares * (1 - 4 * EPSILON) - 2 * length * most
        high = squares * (1 + 4 * EPSILON) - 2 * length * least
        return np.sqrt(np.maximum(low, 0)), np.sqrt(high)

    def _ranks(self, rows: Floats) -> Floats:
        ranks: Floats
        if self._distance == EUCLIDEAN:
            ranks = np.sqrt(np.square(rows - self._exact).sum(axis=1))
            return ranks
        products = (rows * self._exact).sum(axis=1)
        if self._distance == DOT_PRODUCT:
            ranks = -products
            return ranks
        lengths = np.sqrt(np.square(rows).sum(axis=1) * self._exact_square)
        ranks = np.clip(1 - products / np.where(lengths, lengths, 1), 0, 2)
        return ranks
