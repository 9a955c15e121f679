"""Stores on simulated or real files, for tests that need no node."""

from collections.abc import Callable
from typing import Any

from kvorum.storage.engine import Engine
from kvorum.storage.store import Store, open_store


def store_on(
    files: Any, engine: Engine, draw: Callable[[int], bytes] = bytes, **overrides: Any
) -> Store:
    """Open a store for node a. Keyword arguments override those of ``open_store``."""
    identity = {"cluster_id": b"cluster1", "member_id": 1, "member_name": "a"}
    return open_store(files, engine, draw=draw, **(identity | overrides))
