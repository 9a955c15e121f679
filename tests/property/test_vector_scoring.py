"""NumPy's fast selection returns exactly the rows that ranking every row would return."""

import struct
from random import Random

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.dynamodb.operations.vectors.numpy_scoring import NumpyScorer
from kvorum.dynamodb.operations.vectors.scoring import (
    COSINE,
    DOT_PRODUCT,
    EUCLIDEAN,
    Scorer,
    rounded,
)
from kvorum.dynamodb.operations.vectors.vector_set import VectorSet

DISTANCES = (COSINE, DOT_PRODUCT, EUCLIDEAN)
COMPONENTS = st.floats(width=32, allow_nan=False, allow_infinity=False) | st.sampled_from([0, 1])
VECTORS = st.tuples(COMPONENTS, COMPONENTS, COMPONENTS)


def pack(vector):
    return struct.pack(f"<{len(vector)}f", *vector)


def select(kind, distance, query, vectors, count):
    rows, scorer = VectorSet(len(query)), kind(pack(query), distance, count)
    rows._block_rows = 7
    for number, vector in enumerate(vectors):
        rows.add((number.to_bytes(2), b"", b""), pack(vector))
    for block in rows.blocks:
        list(scorer.add(block, range(len(block.rows))))
    return [(rank, int.from_bytes(key)) for rank, key, _ in scorer.best]


@pytest.mark.parametrize("distance", DISTANCES)
@given(VECTORS, st.lists(VECTORS, min_size=1, max_size=20), st.integers(1, 4))
def test_no_row_is_ruled_out_wrongly_at_any_magnitude(distance, query, vectors, count):
    ranks = NumpyScorer(pack(query), distance, count)._ranks(np.array(vectors, np.float64))
    expected = sorted((rounded(rank), number) for number, rank in enumerate(ranks.tolist()))
    assert select(NumpyScorer, distance, query, vectors, count) == expected[:count]


@pytest.mark.parametrize("distance", DISTANCES)
@pytest.mark.parametrize("offset", [0, 1000])
def test_numpy_agrees_with_plain_python_on_vectors_that_are_close_together(distance, offset):
    random = Random(1)
    query, *vectors = [[offset + random.random() - 0.5 for _ in range(96)] for _ in range(100)]
    plain, fast = (select(kind, distance, query, vectors, 5) for kind in (Scorer, NumpyScorer))
    assert [number for _, number in fast] == [number for _, number in plain]
    assert [rank for rank, _ in fast] == pytest.approx([rank for rank, _ in plain], 1e-6)


@pytest.mark.parametrize("kind", [Scorer, NumpyScorer])
@given(VECTORS)
def test_cosine_distance_is_zero_from_itself_and_one_from_the_zero_vector(kind, vector):
    own = 0 if any(vector) else 1
    assert select(kind, COSINE, vector, [vector, (0, 0, 0)], 2) == [(own, 0), (1, 1)]
