"""The state that all components of a node share: environment, store, ring, tables and timers.

It refers to no component. A component that needs another one takes it as a constructor argument.
"""

from collections.abc import Callable
from typing import TypeVar

from kvorum.base.config import NodeConfig
from kvorum.model.cluster.member_status import MemberStatusTable
from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import Topology
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, TABLE_ID_OFFSET
from kvorum.model.keyspace import KEY_COMPLETE
from kvorum.model.quorum import Resolution
from kvorum.model.records.hybrid_clock import HybridClock
from kvorum.model.table_registry import TableRegistry
from kvorum.model.tables import default_table
from kvorum.protocol.disk.durability_queue import DurabilityQueue
from kvorum.protocol.disk.space import DiskSpace
from kvorum.protocol.environment import Environment
from kvorum.protocol.feature import (
    BatchHandler,
    Feature,
    MessageHandler,
    TableKind,
    UnsupportedKind,
)
from kvorum.protocol.peers.broadcast_queue import BroadcastQueue
from kvorum.protocol.peers.confirmation import Confirmation
from kvorum.protocol.peers.features import PeerFeatures
from kvorum.protocol.peers.queries import PeerQueries
from kvorum.protocol.request_handlers import RequestHandler
from kvorum.protocol.tenancy.caller_policy import CallerPolicy
from kvorum.protocol.tenancy.tenants import SharedLimits
from kvorum.protocol.timers import Timers
from kvorum.storage.store import Store
from kvorum.wire.messages import Message

F = TypeVar("F", bound=Feature)


class SharedState:
    """The state of one node that belongs to no single component."""

    # The hybrid logical clock. ``Node`` initializes this clock from the store before constructing
    # any component.
    clock: HybridClock

    def __init__(
        self,
        env: Environment,
        store: Store,
        ring: Ring,
        config: NodeConfig,
        me: int,
        software: str = "kvorum",
        given: Topology | None = None,
    ) -> None:
        self.env = env
        # When an HTTP API last made a request. Bulk clients give way to such requests.
        self.http_request_at = -(1 << 60)
        # The topology file that this process was started with.
        self.initial_topology = given or ring.topology
        self.store = store
        self.ring = ring  # The consistent hashing ring. Only ``Partitions`` modifies it.
        self.config = config
        self.me = me
        member = ring.member(me)
        assert member is not None
        self.name = member.name
        self.software = software
        self.admin_address = ""  # For the status. The admin port sets it when it opens.
        self.started_at = env.now
        # Many components read the following attributes, but each attribute is modified by only one
        # component.
        topology = ring.topology
        default = default_table(topology.default_r, topology.default_w, topology.default_durability)
        # The settings of all tables. Only the table service (``Tables``) modifies them.
        self.registry = TableRegistry([default])
        # The known state of each member. Only the membership components modify it.
        self.members = MemberStatusTable(self.peer_ids, env.now)
        # The features that each member supports. Only the handshake code modifies them.
        self.peer_features = PeerFeatures()
        self.space = DiskSpace(env, store, ring, config, me, self.peer_features)
        self.broadcasts = BroadcastQueue(self.members, config.gossip_bytes_max)
        self.timers = Timers(env)
        # A disk counts as new until it has had a complete replica of some partition.
        self.has_new_disk = not any(store.get(KEY_COMPLETE) or b"")
        self.confirmation = Confirmation(env, self.timers, ring, me, self.has_new_disk)
        # Whether all members run this release, so that new formats may be used. Only
        # ``tables/upgrade.py`` modifies it. It becomes False again after a rollback.
        self.is_upgraded = True
        # Compatibility with data of 0.8.0: the monotonic time at which this process opened such a
        # store or an older one, or None if it has not.
        self.old_store_opened_at: int | None = None
        self.shared_limits = SharedLimits(env)
        self.queries = PeerQueries(env, self.timers, store.nonce)
        self.when_durable = DurabilityQueue(store)
        # Tells connected clients that partition owners have changed. Set by the connection layer.
        self.on_new_owners: Callable[[], None] = _ignore
        self.caller_policy = CallerPolicy()  # A secure node's connection layer replaces this.
        # Closes all inbound connections. Set by the connection layer.
        self.close_inbound: Callable[[], None] = _ignore
        # Functions that receive the table's name and the partition key of each client request, and
        # whether it is a write (``requests/key_observers.py``). The list is empty while nobody
        # counts keys.
        self.key_observers: list[Callable[[str, bytes, bool], None]] = []
        # The optional features, in the order in which they are notified of events.
        self.features: list[Feature] = []
        # Handlers for the control requests of clients, by message type.
        self.request_handlers: dict[type[Message], RequestHandler] = {}
        # Handlers for the control messages of other members, by message type.
        self.message_handlers: dict[type[Message], list[MessageHandler]] = {}
        # Handlers for the batch operations that features add, by operation code.
        self.batch_handlers: dict[int, BatchHandler] = {}
        # Handlers for special kinds of tables, by conflict resolution mode.
        self.kinds: dict[int, TableKind] = {Resolution.ATOMIC: UnsupportedKind()}

    def kind_of(self, key: bytes) -> TableKind | None:
        """Return the handler for a record's table, or None if the table is ordinary or dropped."""
        table = self.registry.live(key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET])
        return None if table is None else self.kinds.get(table.resolution)

    def features_are_ready(self, partition: int) -> bool:
        """Return whether every feature has received its state for an incoming partition."""
        return all(feature.is_ready(partition) for feature in self.features)

    def feature(self, kind: type[F]) -> F:
        """Return this node's instance of a feature class. The feature must be installed."""
        return next(feature for feature in self.features if isinstance(feature, kind))

    def schedule_sweep(self) -> None:
        """Schedule the check for timed-out requests, unless it is already scheduled."""

    def disconnect_all(self) -> None:
        """Close all connections, so that their handshakes are repeated.

        This is needed after a region was declared lost, because the handshake checks that both
        nodes agree on the lost regions.
        """
        for member in self.env.links:
            self.env.drop_peer(member)
        self.timers.at(self.env.now, self.close_inbound)

    @property
    def peer_ids(self) -> list[int]:
        """The ids of all other members."""
        return [member for member in self.ring.member_ids if member != self.me]


def _ignore() -> None:
    """Do nothing. This is the default for callbacks that have not been set yet."""
