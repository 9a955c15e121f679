"""Checks that DynamoDB items stay available while the table descriptions have no majority.

The nodes' state is used only to find out where keys are placed, and whether they are still moving.
"""

from typing import Final

from kvorum.base.durations import DESCRIPTION_CACHE, FREEZE_BACKLOG
from kvorum.dynamodb.operations.store.catalog import DESCRIPTIONS_KEY
from kvorum.features.atomic.feature import AtomicTables
from kvorum.model.dynamodb_names import CATALOG_TABLE
from kvorum.simulator.simulation import World
from kvorum.simulator.workloads.dynamodb_sdk import CallFailed, Sdk

KEYS_TRIED: Final = 32


def owners_of(world: World, table: str, partition_key: bytes) -> list[int]:
    """Return the owners of a key of a native table, in order of preference."""
    node = world.running[0].node
    settings = node.registry.by_name(table)
    assert settings is not None
    key = node.requests.locator.engine_key(settings.id, partition_key, b"")
    return list(node.ring.owners(node.ring.partition_of_engine_key(key)))


def catalog_majority(world: World) -> list[int]:
    """Return the fewest members without which the table descriptions are unavailable."""
    owners = owners_of(world, CATALOG_TABLE, DESCRIPTIONS_KEY)
    return owners[: (len(owners) + 1) // 2]


def available_keys(world: World, storage: str, dead: list[int]) -> list[str]:
    """Return some string keys of a storage table that have a majority without these members."""
    keys = [f"available{number}" for number in range(KEYS_TRIED)]
    owners = {key: owners_of(world, storage, key.encode()) for key in keys}
    return [key for key in keys if 2 * len(set(owners[key]) - set(dead)) > len(owners[key])]


async def _await_stable_placement(world: World, sdk: Sdk) -> None:
    while True:
        epoch = world.ring.topology.epoch
        # Nodes also refuse writes after a jump of their clocks.
        await sdk.sleep(2 * FREEZE_BACKLOG.us)
        is_behind = any(one.node.feature(AtomicTables).groups.logs_behind for one in world.running)
        if world.ring.topology.epoch == epoch and world.ring.is_stable and not is_behind:
            return


async def check_catalog_outage(world: World, sdk: Sdk, table: str) -> None:
    """Kill nodes for good, and use a table without indexes through the rest."""
    if world.plan.regions or len(world.machines) <= world.plan.n:
        return
    await _await_stable_placement(world, sdk)
    dead = catalog_majority(world)
    survivors = [process.node.me for process in world.running if process.node.me not in dead]
    if not survivors:
        return
    sdk.members = survivors[:1]
    storage = (await sdk.insist("DescribeKeys", TableName=table))["Storage"]
    keys = available_keys(world, storage, dead)
    if not keys:
        return
    world.count("dynamodb catalog outages")
    for member in dead:
        world.machines[member].kill()
    await sdk.sleep(DESCRIPTION_CACHE.us)
    for member, key in zip(survivors, keys, strict=False):
        sdk.members, item = [member], {"id": {"S": key}}
        try:
            await sdk.call("PutItem", TableName=table, Item=item)
            if await sdk.call("GetItem", TableName=table, Key=item) != {"Item": item}:
                world.fail(f"item: {key} is missing while the catalog is unavailable")
        except CallFailed as failure:
            world.fail(f"unavailable: {key} has a majority without {dead}, but got {failure}")
