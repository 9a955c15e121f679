"""``update`` is applied once, although its client loses the network and the key changes."""

import asyncio

import pytest

import kvorum
from kvorum.simulator.plans.plan import FIRST_CLIENT, SECOND
from kvorum.testing import Cluster


async def debit_during_outage(
    cluster, resolution, outage_seconds, kills_coordinator=False, **options
):
    """Take 10 from 100, while another client takes 1. Return the balances and the outcome."""
    world = cluster._world
    links = [(member, FIRST_CLIENT) for member in world.machines]
    async with kvorum.aconnect(cluster.addresses) as client, kvorum.aconnect() as other:
        await other.create_table("accounts", resolution=resolution)
        accounts, others_view = (
            one.table("accounts", values=kvorum.JSON) for one in (client, other)
        )
        coordinator = (await accounts.set("ann", 100)).coordinator
        if kills_coordinator:
            # Otherwise the other nodes would learn the put's id from early retries.
            links += [(FIRST_CLIENT, one) for one in world.machines if one != coordinator]
        seen = []

        def debit(values):
            if not seen:
                world.network.cut(links)
                world.schedule.after(outage_seconds * SECOND, lambda: world.network.heal(links))
            seen.append(values)
            return min(values) - 10

        update = asyncio.create_task(accounts.update("ann", debit, **options))
        while (await others_view.get("ann")).values != (90,):
            pass
        if kills_coordinator:
            cluster.kill("abc"[coordinator - 1], at_once=True)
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


def test_resent_update_of_a_last_write_wins_table_is_recognized_by_its_coordinator():
    with Cluster() as cluster:
        values, outcome = asyncio.run(debit_during_outage(cluster, "lww", 3))
    assert (values, outcome.value) == ((89,), 90)


def test_conflict_after_an_attempt_with_an_unknown_outcome_is_not_retried():
    """Another owner sees only the later write. Merging again would take the amount twice."""
    with Cluster() as cluster:
        values, outcome = asyncio.run(debit_during_outage(cluster, "lww", 3, True))
    assert values == (89,)
    assert isinstance(outcome, kvorum.OutcomeUnknown)


@pytest.mark.parametrize("resolution", ["lww", "siblings"])
def test_update_whose_write_was_replaced_has_an_unknown_outcome(resolution):
    with Cluster() as cluster:
        values, outcome = asyncio.run(debit_during_outage(cluster, resolution, 11))
    assert min(values) == 89
    assert isinstance(outcome, kvorum.OutcomeUnknown)
