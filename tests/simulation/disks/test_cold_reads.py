"""The checkers hold when requests, batches and background scans wait for reads in threads."""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

import pytest

from kvorum.protocol.node import Node
from kvorum.simulator.plans.generate import draw_plan
from kvorum.simulator.plans.generate_feeds import draw_feeds
from kvorum.simulator.plans.generate_follow import draw_follow
from kvorum.simulator.plans.generate_multi_region import draw_regions
from kvorum.simulator.plans.plan import Plan
from kvorum.simulator.run import run_seed
from kvorum.simulator.runtime import process
from kvorum.storage.engine import EngineFailed
from kvorum.storage.prefetch import FAILED, OnRead, Prefetcher

DELAYS_US = (1, 50, 200, 1500)
OTHER_WORKLOADS = (draw_feeds, draw_follow, draw_regions)


@pytest.mark.parametrize(
    "draw", [draw_plan, *(pytest.param(draw, marks=pytest.mark.long) for draw in OTHER_WORKLOADS)]
)
@pytest.mark.parametrize("seed", [1])
def test_simulation_passes_with_cold_stores(
    draw: Callable[[int], Plan], seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    random, reads = Random(seed), []

    def cold_node(*arguments: Any, **options: Any) -> Node:
        node = Node(*arguments, **options)

        def later(job: Callable[[], None]) -> None:
            node.timers.at(node.env.now + random.choice(DELAYS_US), job)

        def perform(read: Callable[[], object], on_read: OnRead) -> None:
            try:
                result = read()
            except EngineFailed:
                result = FAILED
            reads.append(result is not FAILED)
            later(partial(on_read, result, True))

        if not node.store.volatile:
            buffer = node.store.buffer
            buffer.prefetcher = Prefetcher(buffer, lambda *job: later(partial(perform, *job)))
            for _ in range(4):  # A single wait makes the store cold only briefly.
                buffer.prefetcher.on_disk_wait()
        return node

    monkeypatch.setattr(process, "Node", cold_node)
    assert not run_seed(seed, draw).failures
    assert any(reads)
