"""The keys and values of the jobs, and functions that read results to their end."""

import random
from collections.abc import Iterable
from functools import cache
from typing import Any, Final

SIZES: Final = {"100 B": 100, "100 kB": 100_000, "10 MB": 10_000_000}
COUNTS: Final = (10, 1000)

Json = dict[str, Any]


@cache
def text_of(size: int) -> bytes:
    """Return JSON-safe text that compresses to about a half, as ordinary data does."""
    return random.Random(size).randbytes(size // 2).hex().encode()


def keys_of(count: int, prefix: object = "key") -> list[str]:
    return [f"{prefix}-{number:06}" for number in range(count)]


def document(number: int) -> Json:
    """Return an object that has about 100 bytes as JSON."""
    return {
        "id": f"key-{number:06}",
        "name": f"Item {number}",
        "price": number % 97,
        "note": "n" * 38,
    }


def drain(items: Any) -> Any:
    """Read an iterator of either client to its end."""

    async def drain_async() -> int:
        return len([item async for item in items])

    return drain_async() if hasattr(items, "__aiter__") else len(list(items))


def take(items: Iterable[Any], count: int) -> None:
    """Read ``count`` items of an iterator that does not end."""
    for _ in zip(range(count), items, strict=False):
        pass
