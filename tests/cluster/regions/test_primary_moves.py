"""Moves the primary region back and forth under load: no refused write may become visible.

``KVORUM_PRIMARY_MOVES`` sets the number of moves. Run pytest with ``-s`` to see the totals.
"""

import asyncio
import os
import sys
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import pytest

import kvorum
from kvorum.model.cluster.regions import primary_region_of
from tests.support.processes.cluster import up
from tests.support.processes.ports import free_port_range
from tests.support.waiting import wait_until

MOVES: Final = int(os.environ.get("KVORUM_PRIMARY_MOVES", "2"))
WRITERS_PER_NODE: Final = 4
TIMEOUT_SECONDS: Final = 180


@dataclass
class Writer:
    """Writes through one node, and remembers the outcome of every write.

    It alternates between adding 1 to its own number and putting a new key.
    """

    name: str
    table: kvorum.AsyncTable
    adds: Counter[str] = field(default_factory=Counter)  # The number of adds with each outcome.
    puts: dict[str, str] = field(default_factory=dict)  # The outcome of the put of each key.

    async def run(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            self.adds[await self._outcome(self.table.add(self.name, 1))] += 1
            key = f"{self.name}-{len(self.puts)}"
            self.puts[key] = await self._outcome(self.table.put(key, 1))

    async def _outcome(self, write) -> str:
        try:
            await write
        except kvorum.Refused:
            await asyncio.sleep(0.02)
            return "refused"
        except kvorum.OutcomeUnknown as error:
            message = str(error)
        else:
            return "ok"
        assert "nothing was written" not in message
        return "unknown"


def move_primary(address: str, region: str) -> None:
    def has_moved() -> bool:
        topology = client.learn_topology()
        change = topology.home_change
        is_over = change is None or change.next is None
        return is_over and primary_region_of(topology.members, topology.voters) == region

    with kvorum.connect(address, timeout_seconds=TIMEOUT_SECONDS) as client:
        client.change_member(region, "home")
        wait_until(has_moved, f"{region} does not become the primary region", TIMEOUT_SECONDS)


async def wait_for_progress(writers: list[Writer]) -> None:
    """Wait until every writer has had one more add acknowledged."""
    before = [writer.adds["ok"] for writer in writers]
    async with asyncio.timeout(TIMEOUT_SECONDS):
        for writer, count in zip(writers, before, strict=True):
            while writer.adds["ok"] == count:
                await asyncio.sleep(0.05)


async def write_during_moves(addresses: dict[str, str]) -> list[Writer]:
    # Each client uses a single node, so that it cannot hide a refusal by trying another one.
    clients = {
        name: await kvorum.aconnect(address, only_given=True).__aenter__()
        for name, address in addresses.items()
    }
    writers = [
        Writer(f"{name}{number}", client.table("numbers", values=kvorum.JSON))
        for name, client in clients.items()
        for number in range(WRITERS_PER_NODE)
    ]
    stop = asyncio.Event()
    try:
        async with asyncio.TaskGroup() as tasks:
            for writer in writers:
                tasks.create_task(writer.run(stop))
            await wait_for_progress(writers)
            for move in range(MOVES):
                node, region = ("d", "us") if move % 2 == 0 else ("a", "eu")
                await asyncio.to_thread(move_primary, addresses[node], region)
                await wait_for_progress(writers)
            stop.set()
    finally:
        for client in clients.values():
            await client.__aexit__(None, None, None)
    return writers


@pytest.mark.long
@pytest.mark.timeout(300 + 60 * MOVES)
def test_refused_writes_stay_invisible_after_the_primary_region_changes(tmp_path: Path) -> None:
    options = ("--regions", "eu,us", "--nodes", "3", "--partitions", "16")
    with up(tmp_path, free_port_range(6), *options) as (_, ready):
        addresses = {name: node["address"] for name, node in ready["nodes"].items()}
        with kvorum.connect(addresses["a"]) as client:
            client.create_table("numbers", resolution="atomic")
        writers = asyncio.run(write_during_moves(addresses))
        totals: Counter[str] = Counter()
        with kvorum.connect(addresses["d" if MOVES % 2 else "a"], timeout_seconds=60) as client:
            table = client.table("numbers", values=kvorum.JSON)
            for writer in writers:
                totals += writer.adds + Counter(writer.puts.values())
                added = table.get(writer.name).value
                assert writer.adds["ok"] <= added <= writer.adds["ok"] + writer.adds["unknown"]
                results = table.get_many(list(writer.puts))
                for (key, outcome), result in zip(writer.puts.items(), results, strict=True):
                    if outcome != "unknown":
                        assert result.value == (1 if outcome == "ok" else None), f"{key}: {outcome}"
    sys.stdout.write(f"{MOVES} moves; writes by outcome: {dict(totals)}\n")
