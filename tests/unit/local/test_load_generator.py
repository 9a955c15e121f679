"""The requests, key distributions and latency histogram of the load generator."""

import asyncio
import pickle
import random
from collections import Counter
from collections.abc import Iterable
from multiprocessing import Pipe
from types import SimpleNamespace
from typing import Any, NoReturn, cast

import pytest

from kvorum.errors import QuorumNotMet
from kvorum.local.load_generator import Histogram, Load, LoadGenerator, generate, key_chooser

LOAD = Load(["a:1"], "t", 4, 10, 0.5, "uniform", 1, 1, 1, 1.0, "quorum")


class FakeTable:
    """A fake table that records the durability level of each put."""

    def __init__(self) -> None:
        self.durabilities: list[object] = []

    async def get_many(self, keys: list[str]) -> list[SimpleNamespace]:
        return [SimpleNamespace(context=b"") for _ in keys]

    async def put_many(self, items: Iterable[Any], **options: object) -> list[SimpleNamespace]:
        stored = [SimpleNamespace(context=b"") for _ in items]
        self.durabilities += [options["durability"]] * len(stored)
        return stored

    async def put(self, key: str, value: bytes, **options: object) -> SimpleNamespace:
        self.durabilities.append(options["durability"])
        return SimpleNamespace(context=b"")


def test_every_put_uses_the_configured_durability() -> None:
    table = FakeTable()
    generator = LoadGenerator(LOAD, 0, cast(Any, None))

    async def load() -> None:
        await generator.fill(cast(Any, table))
        await generator.put(cast(Any, table), 0)

    asyncio.run(load())
    assert table.durabilities == ["quorum"] * 5


def test_uniform_keys_are_even_and_zipfian_keys_are_skewed() -> None:
    for distribution, expected_peak in (
        ("uniform", range(80, 130)),
        ("zipfian", range(400, 2_000)),
    ):
        draw = key_chooser(distribution, 100, random.Random(1))
        counts = Counter(draw() for _ in range(10_000))
        assert min(counts) == 0, distribution
        assert max(counts) == 99
        assert max(counts.values()) in expected_peak


def test_failing_worker_exits_quietly_if_the_parent_has_closed_the_pipe(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The parent process stops at the first failure of any worker, and closes the pipes."""
    ours, theirs = Pipe()
    ours.close()

    async def refused(generator: LoadGenerator) -> NoReturn:
        raise QuorumNotMet("no disk")

    monkeypatch.setattr(LoadGenerator, "run", refused)
    # Use asyncio's event loop, because uvloop would leave a pipe open.
    monkeypatch.setattr("uvloop.new_event_loop", asyncio.new_event_loop)
    generate(LOAD, 0, theirs)

    with pytest.raises(OSError, match="closed"):
        theirs.send("more")


def test_percentiles_are_exact() -> None:
    generator = random.Random(1)
    latencies = sorted(int(10 ** generator.uniform(0, 4)) for _ in range(5000))
    merged = Histogram()
    for part in (latencies[::2], latencies[1::2]):
        # Worker processes send their histograms in pickled form.
        merged.update(pickle.loads(pickle.dumps(Histogram(part))))
    for percent in (0.02, 1, 50, 90, 99, 99.9, 100):
        assert merged.percentile(percent) == latencies[round(5000 * percent / 100) - 1]
    assert merged.mean == sum(latencies) / 5000
    assert (Histogram().percentile(50), Histogram().mean) == (0, 0)
