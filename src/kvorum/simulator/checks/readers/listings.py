"""Checks that a listing has every key that a get with the same quorum would have found throughout.

- Keys come in ring order, so none comes twice.
- Each value is checked like the result of a get that began when the listing began.
- A listing that ends without a warning has every acknowledged write whose quorum overlaps its own,
  unless the write was deleted. Even with a warning, it has the keys that all regions' owners store.
- A listing of an atomic table shows each key in a state that is at least as new as the last write
  that was acknowledged before the listing began, whichever region serves it.
"""

from typing import TYPE_CHECKING

from kvorum.base.probes import probe
from kvorum.client.results import Found
from kvorum.model.cluster.ring import Ring
from kvorum.model.key_hashing import SORT_KEY_OFFSET, engine_key, table_id_of
from kvorum.simulator.checks.key_history import KeyHistory
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.plan import TablePlan

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World


class ListingChecker:
    """Checks one listing, which begins when this object is created."""

    def __init__(self, world: "World", table: TablePlan, r: int) -> None:
        self._world = world
        self._table = table
        self._r = min(r, world.plan.n)
        self._started_at = world.schedule.now
        # A node with an older topology can serve a page, and crash before the listing ends.
        self._agreed_at_start = world.agrees_since(self._started_at)
        self._table_id = b""
        self._rings: list[Ring | None] = []
        self._has_warned = False
        self.skips_sort_keys = False  # Whether one sort key of each partition key is enough.
        # The rows so far, by engine key. A listing of keys has no values.
        self.listed: dict[bytes, Found[bytes] | None] = {}

    def on_response(self, table_id: bytes, ring: Ring | None) -> None:
        """Note a response, with the ring of the region that sent it, if that is known."""
        self._table_id = self._table_id or table_id
        self._rings.append(ring)

    def on_warning(self, warning: Warning) -> None:
        self._has_warned = True
        self._world.count("listing warnings")

    def check_row(self, partition_key: bytes, sort_key: bytes, found: Found[bytes] | None) -> None:
        world, table = self._world, self._table
        key = engine_key(world.ring.hash_key, self._table_id, partition_key, sort_key)
        name = "/".join(filter(None, (table.name, partition_key.decode(), sort_key.decode())))
        if key <= next(reversed(self.listed), b""):
            world.fail(f"listing: {name} is listed twice or out of order")
        self.listed[key] = found
        if found and not table.atomic and world.checks.is_checked(found.coordinator, name):
            world.checks.check_get(key, table, name, self._started_at, found)

    def check_omitted(self) -> None:
        """Check the listing as a whole, after it has ended without an error."""
        world, table, ring = self._world, self._table, self._rings[0]
        if table.atomic:
            self._check_atomic()
            return
        # Responses do not say which replicas were read for an omitted key. The ring tells, provided
        # that one region has served the listing, and that all nodes had the same topology.
        if table.doomed:
            return
        has_one_ring = ring is not None and all(other is ring for other in self._rings)
        if has_one_ring:
            world.count("listings checked for omissions")
        has_one_topology = self._agreed_at_start and world.agrees_since(self._started_at)
        if has_one_ring and not has_one_topology and world.agrees_since(self._started_at):
            probe("checker.listing_began_in_disagreement")
        has_moved = not (has_one_ring and has_one_topology)
        for key, history in world.history.keys.items():
            if table_id_of(key) == self._table_id and self._is_omitted(key) and history.versions:
                self._check_omitted_key(history, ring or world.ring, has_moved)

    def _is_omitted(self, key: bytes) -> bool:
        if self.skips_sort_keys:
            return not any(listed.startswith(key[:SORT_KEY_OFFSET]) for listed in self.listed)
        return key not in self.listed

    def _check_omitted_key(self, history: KeyHistory, ring: Ring, has_moved: bool) -> None:
        world, name = self._world, history.versions[0].write.name
        deleted = history.possibly_deleted(world.expiry.latest_clock())

        def is_on(owners: tuple[int, ...]) -> bool:
            return all(any(history.held_before(self._started_at, (one,))) for one in owners)

        if is_on(ring.owners_of_engine_key(history.key)) and not deleted:
            # A listing also warns if another region has stood in for unavailable owners.
            may_be_remote = self._has_warned and not is_on(world.owners_of(history.key))
            world.fail_unless(
                Exemption.STALE_READ.when(has_moved or may_be_remote),
                name,
                f"listing: {name} is omitted, although all its owners have it",
            )
        world.checks.check_quorum_overlap(
            history,
            f"{name} in a listing",
            self._started_at,
            ring,
            self._r,
            deleted,
            may_miss=self._has_warned or has_moved,
        )

    def _check_atomic(self) -> None:
        world, atomic = self._world, self._world.atomic
        assert atomic is not None
        world.count("listings of the atomic table checked")
        latest = {
            write.key: write
            for write in sorted(atomic.acknowledged, key=lambda write: write.index)
            if write.acked_at < self._started_at
        }
        for key, write in latest.items():
            states = atomic.states_since(key, write.index)
            if key not in self.listed:
                is_current = (
                    None in states or not self._is_omitted(key) or atomic.awaits_delete(key)
                )
            elif found := self.listed[key]:
                put_id = found.put_ids[0]
                is_current = (put_id, found.data[0]) in states or atomic.awaits_application(put_id)
            else:
                is_current = any(states)
            if not is_current:
                world.fail_unless(
                    world.data_loss.of_atomic_key(key),
                    atomic.name_of(key),
                    f"listing: the atomic table is listed as it was before {write.text}",
                )
