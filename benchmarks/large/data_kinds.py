"""The kinds of data in the manual's table "Disk size", and generators of their records.

Text consists of random words from a vocabulary of 5,000, and ids are random. Compression therefore
gains less than it does for repetitive data, and more than for binary data.
"""

import json
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from functools import partial
from itertools import count
from math import sqrt
from random import Random
from string import ascii_lowercase
from typing import Any, Final, Literal, NamedTuple

from benchmarks.requests.dynamodb_client import Document
from kvorum.dynamodb.operations.schema.attribute_values import size_of

DIMENSIONS: Final = 768
FLOAT_BYTES: Final = 4
SHORT_WORD_BYTES: Final = 4  # With the space that follows it.


class Values(NamedTuple):
    """Keys and values in a native table."""

    records: Callable[[], Iterator[tuple[str, bytes]]]
    resolution: Literal["siblings", "atomic"] = "siblings"


class Items(NamedTuple):
    """Items in a DynamoDB table with the partition key ``id``."""

    records: Callable[[], Iterator[Document]]
    definition: Document  # Further members of the CreateTable request.
    size_of: Callable[[Any], int] = size_of


def _orders(text_bytes: int) -> Iterator[Document]:
    """Yield different orders, each with a comment of at least ``text_bytes``."""
    random = Random(0)
    words = ["".join(random.choices(ascii_lowercase, k=random.randint(3, 9))) for _ in range(5000)]
    while True:
        yield {
            "id": random.randbytes(16).hex(),
            "customer": f"{random.choice(words)}{random.randrange(1000)}@example.com",
            "placed_at": datetime.fromtimestamp(random.randrange(1 << 26), UTC).isoformat(),
            "state": random.choice(("new", "paid", "delivered")),
            "cents": random.randrange(100_000),
            "comment": " ".join(random.choices(words, k=text_bytes // SHORT_WORD_BYTES)),
        }


def json_values(size: int) -> Iterator[tuple[str, bytes]]:
    """Yield keys with JSON documents of ``size`` bytes."""
    for number, order in enumerate(_orders(size - 120)):
        text = json.dumps(order, separators=(",", ":"))
        yield f"order/{number:07}", text[: size - 2].encode() + b'"}'


def _binary_values(size: int) -> Iterator[tuple[str, bytes]]:
    random = Random(0)
    for number in count():
        yield f"file/{number:07}", random.randbytes(size)


def _items(size: int) -> Iterator[Document]:
    """Yield items with six attributes, which have ``size`` bytes as DynamoDB counts them."""
    for order in _orders(size):
        item: Any = {
            name: {"N" if isinstance(value, int) else "S": str(value)}
            for name, value in order.items()
        }
        item["comment"] = {"S": order["comment"][: size - size_of(item)]}
        yield item


def _vectors() -> Iterator[Document]:
    random = Random(0)
    for number in count():
        components = [random.gauss(0, 1 / sqrt(DIMENSIONS)) for _ in range(DIMENSIONS)]
        yield {
            "id": {"S": str(number)},
            "embedding": {"L": [{"N": f"{x:.9g}"} for x in components]},
        }


def _strings(*names: str) -> list[Document]:
    return [{"AttributeName": name, "AttributeType": "S"} for name in names]


def _index(name: str) -> Document:
    return {
        "IndexName": f"by_{name}",
        "KeySchema": [
            {"AttributeName": name, "KeyType": "HASH"},
            {"AttributeName": "placed_at", "KeyType": "RANGE"},
        ],
        "Projection": {"ProjectionType": "ALL"},
    }


NO_INDEX: Final = {"AttributeDefinitions": _strings("id")}
TWO_INDEXES: Final = {
    "AttributeDefinitions": _strings("id", "customer", "state", "placed_at"),
    "GlobalSecondaryIndexes": [_index("customer"), _index("state")],
}
VECTOR_INDEX: Final = {
    **NO_INDEX,
    "VectorIndexes": [
        {
            "IndexName": "nearest",
            "VectorAttribute": {"AttributeName": "embedding"},
            "Dimensions": DIMENSIONS,
            "DistanceFunction": "COSINE",
            "Projection": {"ProjectionType": "ALL"},
        }
    ],
}
# The names are the labels of the manual's rows.
KINDS: Final[dict[str, Values | Items]] = {
    "JSON values of 200 bytes": Values(partial(json_values, 200)),
    "JSON values of 200 bytes, in an atomic table": Values(partial(json_values, 200), "atomic"),
    "JSON values of 5 kB": Values(partial(json_values, 5000)),
    "Random binary values of 10 kB": Values(partial(_binary_values, 10_000)),
    "Items of 200 bytes": Items(partial(_items, 200), NO_INDEX),
    "Items of 200 bytes, with two indexes": Items(partial(_items, 200), TWO_INDEXES),
    "Items of 1 kB": Items(partial(_items, 1000), NO_INDEX),
    "Items of 1 kB, with two indexes": Items(partial(_items, 1000), TWO_INDEXES),
    "Items of 30 kB": Items(partial(_items, 30_000), NO_INDEX),
    "Vectors of 768 dimensions, with a vector index": Items(
        _vectors, VECTOR_INDEX, lambda _: DIMENSIONS * FLOAT_BYTES
    ),
}
