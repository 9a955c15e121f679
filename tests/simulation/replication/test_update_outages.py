"""``update`` is applied once, although its client loses the network and the key changes."""

import asyncio

import pytest

import kvorum
from kvorum.simulator.plans.plan import FIRST_CLIENT, SECOND
from kvorum.testing import Cluster


async def debit_during_outage(cluster, resolution, outage_seconds):
    """Take 10 from 100, while another client takes 1. Return the balances and the outcome."""
    world = cluster._world
    responses = [(member, FIRST_CLIENT) for member in world.machines]
    async with kvorum.aconnect(cluster.addresses) as client, kvorum.aconnect() as other:
        await other.create_table("accounts", resolution=resolution)
        accounts, others_view = (
            one.table("accounts", values=kvorum.JSON) for one in (client, other)
        )
        await accounts.set("ann", 100)
        seen = []

        def debit(values):
            if not seen:
                world.network.cut(responses)
                world.schedule.after(outage_seconds * SECOND, lambda: world.network.heal(responses))
            seen.append(values)
            return min(values) - 10

        update = asyncio.create_task(accounts.update("ann", debit))
        while (await others_view.get("ann")).values != (90,):
            pass
        await others_view.wait("never written", timeout_seconds=1)
        await others_view.update("ann", lambda values: min(values) - 1)
        (outcome,) = await asyncio.gather(update, return_exceptions=True)
        assert seen == [(100,)]
        return (await others_view.get("ann")).values, outcome


@pytest.mark.parametrize("outage_seconds", [3, 11, 14])
def test_update_of_an_atomic_table_succeeds_once(outage_seconds):
    with Cluster() as cluster:
        values, outcome = asyncio.run(debit_during_outage(cluster, "atomic", outage_seconds))
    assert (values, outcome.value) == ((89,), 90)


@pytest.mark.parametrize("resolution", ["lww", "siblings"])
def test_update_whose_write_was_replaced_has_an_unknown_outcome(resolution):
    with Cluster() as cluster:
        values, outcome = asyncio.run(debit_during_outage(cluster, resolution, 11))
    assert min(values) == 89
    assert isinstance(outcome, kvorum.OutcomeUnknown)
