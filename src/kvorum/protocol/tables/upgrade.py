"""Finds out when all members run this release, and then raises the durability of old tables.

The result is ``SharedState.is_upgraded``. It is kept in the extra option ``UPGRADE_ROUND`` of the
table ``default``, which every release stores and gossips without knowing its meaning. A node
therefore remembers it after a restart, and learns it from any member while others are down. The
option never has a value, because the previous release would show that to users and save it in
backups. Its version counts *rounds* instead:

- *absent*: no member has run an earlier release, so a new cluster is upgraded from the start;
- *odd*: a node has opened the store of an earlier release, or is connected to a member that runs
  one. This also happens after a rollback;
- *even*: since then, a node has been connected to all members at once, and all were upgraded.

A node with a new disk that starts in the middle of an upgrade cannot tell its cluster from a new
one, until it has met a member of the previous release or has fetched the tables.

The default durability was ``one`` up to 0.8.0. In a cluster with data from then, such tables change
to ``quorum`` after the upgrade, unless a client has chosen ``one`` since (``model/tables.py``).
"""

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from kvorum.model.cluster.topology import VOLATILE
from kvorum.model.keyspace import KEY_REVISION
from kvorum.model.quorum import Durability
from kvorum.model.tables import (
    DEFAULT_TABLE_ID,
    UPGRADE_PENDING,
    UPGRADE_ROUND,
    ExtraOption,
    TableSettings,
    awaits_higher_durability,
    extra_option,
    has_earlier_default_durability,
)
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.capabilities import REVISION

# The version that an old store gives to an option. A finished upgrade has a higher one, so the
# snapshot of an old disk does not undo it.
FIRST_VERSION: Final = (1, 0)


class Upgrade:
    """Maintains ``SharedState.is_upgraded``."""

    def __init__(self, shared: SharedState, adopt: Callable[[TableSettings], bool]) -> None:
        self._shared = shared
        self._adopt = adopt  # Merges, stores and broadcasts a table's settings.
        self._old_members: set[int] = set()  # Those whose last handshake had an old revision.
        self._raised_version = 0  # The registry's version when no durability was left to raise.

    def start(self) -> None:
        """Begin an upgrade if the store is from an earlier release. The tables must be loaded."""
        shared, store = self._shared, self._shared.store
        revision = int.from_bytes(store.get(KEY_REVISION) or b"")
        if revision < REVISION:
            # A first start can fail before it has stored the key, so an earlier start is no proof.
            # The disk of a node without peers counts as new forever.
            has_data = store.start_count > 1 and not (shared.has_new_disk and shared.peer_ids)
            if revision or has_data:
                self._store_option(ExtraOption(UPGRADE_ROUND, None, FIRST_VERSION))
            # Compatibility with data of 0.8.0: only stores of that age lack the revision.
            if has_data and not revision:
                shared.old_store_opened_at = shared.env.now
                self._store_option(ExtraOption(UPGRADE_PENDING, True, FIRST_VERSION))
            if store.writable:
                store.put(KEY_REVISION, bytes([REVISION]))
        self.on_default_changed()
        self.update()

    def on_default_changed(self) -> None:
        """Called when the settings of the table ``default`` have changed."""
        self._shared.is_upgraded = self._round_of(UPGRADE_ROUND) % 2 == 0

    def on_connected(self, member: int) -> None:
        """Called when the data connection to a member has opened."""
        if self._shared.peer_features.is_outdated(member):
            self._old_members.add(member)
        else:
            self._old_members.discard(member)
        self.update()

    def update(self) -> None:
        """Begin the next round if the connections allow that. This is called periodically.

        Only open connections count. Otherwise, two nodes that remember different releases of one
        member would keep overruling each other.
        """
        shared = self._shared
        if any(map(self._is_connected, self._old_members)):
            if shared.is_upgraded:
                self._next_round(UPGRADE_ROUND)
            return
        if shared.is_upgraded and not self._may_have_old_tables:
            return
        members = [one.id for one in shared.ring.topology.members if one.state != "lost"]
        others = [member for member in members if member != shared.me]
        if not all(self._is_connected(one) or one in shared.env.on_demand for one in others):
            return
        if shared.is_upgraded:
            self._convert_old_tables()
        elif all(map(self._is_connected, others)):
            if self._may_have_old_tables:
                self._convert_old_tables()
            self._next_round(UPGRADE_ROUND)
            shared.env.report("upgrade_finished")
        elif shared.me == min(members, default=0):
            # In a large cluster, no node is connected to all members unless it asks for that.
            for member in others:
                if not self._is_connected(member) and (link := shared.env.link_to(member)):
                    link.request_connection()

    @property
    def _may_have_old_tables(self) -> bool:
        """Whether the cluster has run 0.8.0, and its tables have changed since the last check."""
        has_old_data = extra_option(self._default(), UPGRADE_PENDING) is not None
        return has_old_data and self._raised_version != self._shared.registry.version

    def _convert_old_tables(self) -> None:
        self._raise_durability()
        if awaits_higher_durability(self._default()):
            self._next_round(UPGRADE_PENDING)

    def _raise_durability(self) -> None:
        """Change the tables that still have the earlier default durability to ``quorum``."""
        shared = self._shared
        # A quorum of disks could be out of reach if some members keep their data only in memory.
        if (
            shared.store.volatile
            or any(shared.peer_features.volatile.get(member) for member in shared.peer_ids)
            or any(member.disk.startswith(VOLATILE) for member in shared.ring.topology.members)
        ):
            return
        for table in filter(has_earlier_default_durability, shared.registry.tables()):
            # The version stays, so that any concurrent change by a client wins. Among settings of
            # equal version, the higher durability wins, and all nodes compute the same ones.
            self._adopt(replace(table, durability=Durability.QUORUM))
            shared.env.report("durability_raised", table=table.name)
        self._raised_version = shared.registry.version

    def _is_connected(self, member: int) -> bool:
        link = self._shared.env.links.get(member)
        return link is not None and link.connected

    def _default(self) -> TableSettings:
        default = self._shared.registry.live(DEFAULT_TABLE_ID)
        assert default is not None
        return default

    def _round_of(self, name: str) -> int:
        option = extra_option(self._default(), name)
        return 0 if option is None else option.version[0]

    def _next_round(self, name: str) -> None:
        """Give an option the next version, without a value."""
        self._store_option(ExtraOption(name, None, (self._round_of(name) + 1, 0)))

    def _store_option(self, option: ExtraOption) -> None:
        """Merge a version of the option. The table's other settings keep their versions."""
        self._adopt(replace(self._default(), extra=(option,)))
