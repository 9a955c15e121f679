"""``update`` is applied once, although its client loses the network and the key changes."""

import asyncio

import pytest

import kvorum
from kvorum.simulator.plans.plan import FIRST_CLIENT, SECOND
from kvorum.testing import Cluster


async def debit_during_outage(cluster, resolution, outage_seconds, **options):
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

        update = asyncio.create_task(accounts.update("ann", debit, **options))
        while (await others_view.get("ann")).values != (90,):
            pass
        await others_view.wait("never written", timeout_seconds=1)
        await others_view.update("ann", lambda values: min(values) - 1)
        (outcome,) = await asyncio.gather(update, return_exceptions=True)
        assert seen == [(100,)]
        return (await others_view.get("ann")).values, outcome


@pytest.mark.parametrize(
    ("seconds", "options"), [(3, {}), (11, {"attempts": 5}), (14, {"attempts": 5})]
)
def test_update_of_an_atomic_table_succeeds_once(seconds, options):
    with Cluster() as cluster:
        values, outcome = asyncio.run(debit_during_outage(cluster, "atomic", seconds, **options))
    assert (values, outcome.value) == ((89,), 90)


def test_update_that_reaches_its_timeout_has_an_unknown_outcome_and_is_applied_once():
    with Cluster() as cluster:
        values, outcome = asyncio.run(debit_during_outage(cluster, "atomic", 11))
    assert values == (89,)
    assert isinstance(outcome, kvorum.OutcomeUnknown)


@pytest.mark.parametrize("resolution", ["lww", "siblings"])
def test_update_whose_write_was_replaced_has_an_unknown_outcome(resolution):
    with Cluster() as cluster:
        values, outcome = asyncio.run(debit_during_outage(cluster, resolution, 11))
    assert min(values) == 89
    assert isinstance(outcome, kvorum.OutcomeUnknown)
