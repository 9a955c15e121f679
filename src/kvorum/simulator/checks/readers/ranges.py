"""Checks that a range read agrees with the gets of its records.

The check runs last, when all replicas are equal and no client writes, so any difference between the
two kinds of read is a fault. It compares them on the healthy cluster first. If there are several
regions, it then kills the key's owners in one region and compares them again in that region, where
both reads must fall back to another region.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from kvorum.client.arguments import BYTES
from kvorum.client.listing import PAGE_ROWS, RangeWalk, range_query
from kvorum.client.ops.requests import Request, make_get
from kvorum.simulator.allowances import FAILURE_DETECTION_US
from kvorum.simulator.checks.availability.calls import call_of
from kvorum.simulator.checks.key_history import Write
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.workloads.key_value import SimulatedClient

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World

# A single read may time out or be served by fallback nodes because of a slow network. Only a
# difference that persists through all attempts is a failure.
ATTEMPTS: Final = 4

# The values of each sort key. Records without a value are omitted.
Values = dict[bytes, list[bytes]]
# Sends a request, and returns whether it succeeded.
Send = Callable[[SimulatedClient, Request[Any]], bool]


class RangeAgreement:
    """Checks that a range read of one partition key returns the same values as single gets."""

    def __init__(self, world: "World", send: Send) -> None:
        self._world = world
        self._send = send
        self._random = world.schedule.random_for("range agreement")

    def check(self) -> None:
        world = self._world
        writes = [
            history.versions[0].write
            for _, history in sorted(world.history.keys.items())
            if history.versions
        ]
        writes = [write for write in writes if not (write.table.doomed or write.table.ttl_seconds)]
        if not writes:
            return
        chosen = self._random.choice(writes)
        records = [write for write in writes if _names(write)[:2] == _names(chosen)[:2]]
        ring = self._random.choice([world.ring, *world.remote_rings])
        members = [
            candidate.id for candidate in ring.topology.members if candidate.region == ring.region
        ]
        members = [member for member in members if member in world.machines]
        self._compare(records, members, "on a healthy cluster")

        owners = ring.owners_of_engine_key(chosen.key)
        survivors = [member for member in members if member not in owners]
        if not world.remote_rings or not survivors:
            return
        for owner in owners:
            world.all_machines[owner].should_run = False
            world.all_machines[owner].kill()
        world.schedule.run_until(world.schedule.now + FAILURE_DETECTION_US)
        self._compare(records, survivors, "while its owners in this region are down", sloppy=True)

    def _compare(
        self, records: list[Write], members: list[int], situation: str, sloppy: bool | None = None
    ) -> None:
        world = self._world
        if not members:
            return
        member = self._random.choice(members)
        client = world.add_client(only=member, region=world.all_machines[member].region)
        for _ in range(ATTEMPTS):
            by_gets = self._read_by_gets(client, records, sloppy)
            if by_gets is None:
                # The gets failed, so there is nothing to compare the range read with.
                return
            by_range = self._read_by_range(client, records[0], sloppy)
            if by_range == by_gets:
                world.count(f"ranges compared with gets {situation}")
                return
            world.exemptions.use(Exemption.STALE_READ.when(by_range is not None))
            world.schedule.run_until(world.schedule.now + SECOND)
        table, key, _ = _names(records[0])
        world.fail(
            f"range differs: {situation}, the range of {table}/{key} at {world.name_of(member)} "
            f"returns {_describe(by_range)}, and gets return {_describe(by_gets)}"
        )

    def _read_by_gets(
        self, client: SimulatedClient, records: list[Write], sloppy: bool | None
    ) -> Values | None:
        values: Values = {}
        for record in records:
            table, key, sort_key = _names(record)
            get = make_get(table, key, sort_key, None, sloppy)
            if not self._succeeds(client, record, get):
                return None
            if get.outcome().values:
                values[sort_key.encode()] = sorted(get.outcome().values)
        return values

    def _read_by_range(
        self, client: SimulatedClient, record: Write, sloppy: bool | None
    ) -> Values | None:
        table, key, _ = _names(record)
        query = range_query(key, None, None, False, None, sloppy)
        walk = RangeWalk(table, query, PAGE_ROWS, BYTES)
        walk.caveats.warn = lambda _: self._world.count("range warnings")
        values: Values = {}
        while not walk.done:
            page = walk.next_page()
            if not self._succeeds(client, record, page):
                return None
            for _, sort_key, found in walk.read_page(page.outcome()):
                values[sort_key] = sorted(found.values)
        return values

    def _succeeds(self, client: SimulatedClient, record: Write, request: Request[Any]) -> bool:
        call = call_of(f"a read of {record.name} by {client.name}", client, record.table, request)
        request.on_done = lambda: self._world.availability.on_end(call, request.error)
        return self._send(client, request)


def _names(write: Write) -> tuple[str, str, str]:
    """Return the table, the partition key and the sort key of a write."""
    table, _, rest = write.name.partition("/")
    key, _, sort_key = rest.partition("/")
    return table, key, sort_key


def _describe(values: Values | None) -> str:
    if values is None:
        return "an error"
    return str({key: [value[:16] for value in siblings] for key, siblings in values.items()})
