"""Chooses the node to which each request is sent."""

from __future__ import annotations

from typing import Any, Final

from kvorum.client.core.hinted_writes import HintedWrites
from kvorum.client.core.node_connection import (
    NODE_TOO_OLD,
    OVERDUE_AFTER_US,
    QUORUM_FAILURE_PENALTY_US,
    NodeConnection,
)
from kvorum.client.core.own_writes import OwnWrites
from kvorum.client.core.repeat_budget import RepeatBudget
from kvorum.client.core.slow_nodes import SlowNodes
from kvorum.client.net.addresses import Address
from kvorum.client.ops.requests import Request
from kvorum.errors import BadRequest, NodeTooOld, NoNodeReachable, NotAllowed, Refused
from kvorum.model.cluster.lost_regions import is_newer, lineage_id, lineage_text
from kvorum.model.cluster.regions import entries_of, region_from_text, region_name
from kvorum.model.cluster.topology import CLUSTER_ID_BYTES, Member, Topology
from kvorum.model.consumers import consumer_of
from kvorum.model.key_hashing import begin_hash, blake2b, partition_of, partition_shift

# After a node has refused a request, the client waits this long before sending that request to the
# same node again.
RETRY_AFTER_REFUSAL_US: Final = 50_000
# How long a refused request waits for connections to other nodes to open.
FAILOVER_WAIT_US: Final = 500_000
# After a request has asked all nodes and none had enough owners, the client assumes an outage for
# this long. Refused requests then wait only briefly, so that their callers do not pile up.
OUTAGE_US: Final = 5_000_000
# How many nodes of remote regions to connect to at once while no local node responds.
REMOTE_CONNECTS_MAX: Final = 2
# How many local nodes to connect to at once for a request that every connected node has refused.
FAILOVER_CONNECTS_MAX: Final = 2
# How long requests wait for the first connections to the preferred region. Without this wait, they
# would go to a node of another region that happened to connect sooner.
REGION_GRACE_US: Final = 500_000


class Routes:
    """The nodes that a session knows, and the mapping from a key to one of them.

    There is a ``NodeConnection`` for each address that the application gave, and for each member of
    the topology that is not reached through one of those. They are kept for the life of the
    session.

    A client prefers one region, so that it reads its own writes: the configured region, or else the
    region of its first address. It uses other regions only while no node of that region responds.
    """

    def __init__(self, addresses: list[Address]) -> None:
        self.connections = [NodeConnection(address) for address in addresses]
        self.given = self.connections[:]
        self.budget = RepeatBudget()
        self.slow = SlowNodes(self.connections, self.budget)
        self.own_writes = OwnWrites()
        self.hinted_writes = HintedWrites()
        self._outage_until = 0
        self.n = 0  # The replication factor, or 0 until the topology is known.
        self._by_address = {connection.address: [connection] for connection in self.connections}
        # If true, requests go only to the addresses that the application gave, even if those nodes
        # do not own the key. This is useful for testing a single node.
        self.only_given = False
        self.zone = ""  # The client's zone, if any. Gets prefer owners in this zone.
        # The configured region, or empty for the region of the first address.
        self.wanted_region = ""
        self.region: str | None = None  # The region in use, or None until the topology is known.
        # For each address that the application gave, the region of the first node that was found
        # there. Entries never change, so that a load balancer in front of several regions does not
        # move the client back and forth.
        self._region_at: dict[Address, str] = {}
        # Connections to the addresses that the application gave, for as long as their region is
        # unknown and could still change which region the client prefers.
        self.undecided: list[NodeConnection] = []
        self.remote_members: dict[int, None] = {}  # The ids of the members in remote regions.
        # The ids of the atomic tables. Their gets go to the Raft leader instead of the nearest
        # owner.
        self.atomic: dict[bytes, None] = {}
        # The owners of each partition in the client's region.
        self.owners_by_partition: list[tuple[int, ...]] = []
        # The owners of each partition, with those in the client's zone first.
        self._nearest: list[tuple[int, ...]] = []
        # Connections that routing needs, and that the session should open.
        self.to_open: list[NodeConnection] = []
        self._by_member: dict[int, NodeConnection] = {}
        # The Raft leader by table id and partition, as learned from forwarded requests.
        self._leaders: dict[tuple[bytes, int], int] = {}
        self.topology: Topology | None = None
        self._partition_shift = 0
        # For each table id, a hasher that is already initialized for the table. Each key is hashed
        # with a copy of this hasher.
        self._hashes: dict[bytes, blake2b] = {}
        self._round_robin = 0

    @property
    def epoch(self) -> int:
        return self.topology.epoch if self.topology is not None else 0

    @property
    def removals(self) -> tuple[str, ...]:
        """The regions that were declared lost, according to the client's topology."""
        return self.topology.removals if self.topology is not None else ()

    def learn(self, topology: Topology) -> None:
        if self.topology is not None and not is_newer(topology, self.topology):
            return
        self.topology = topology
        self.n = topology.n
        self._use_region(topology, self._preferred_region(topology))
        self._partition_shift = partition_shift(topology.ring_size)
        self._hashes = {}
        for member in topology.members:
            known = self._by_member.get(member.id)
            if known is None or (
                not known.ready and known.address != Address(member.host, member.port)
            ):
                # The member is new, or its address may have changed.
                self._by_member[member.id] = self._connection_for(member)

    def inherit(self, other: Routes) -> None:
        """Copy the preferences and the topology from another session of the same client."""
        self.only_given = other.only_given
        self.zone = other.zone
        self.wanted_region = other.wanted_region
        self.region = other.region
        self._region_at = other._region_at.copy()
        if other.topology is not None:
            self.learn(other.topology)

    def problem_with(self, lineage: bytes) -> str:
        """Return why this client must not use a node, or "" if the node is usable.

        ``lineage`` includes the regions that the node considers lost. Clients choose between
        topologies by the same rule as nodes. If the two sides of a network partition have declared
        each other lost, a client stays with the side whose topology it learned first.
        """
        if self.topology is None:
            return ""
        own = lineage_id(self.topology)
        lineage = own[:CLUSTER_ID_BYTES] + lineage[CLUSTER_ID_BYTES:]
        if lineage.startswith(own):
            return ""
        if own.startswith(lineage):
            return f"the node has not yet learned that {lineage_text(own)} was declared lost"
        return (
            f"the cluster has split. This node has declared {lineage_text(lineage)} lost, but "
            f"the nodes that the client already uses have declared {lineage_text(own)} lost, so "
            "these are two clusters now"
        )

    # The client's region.

    def _preferred_region(self, topology: Topology) -> str:
        """Return the region to which the client should send its requests.

        This is the configured region, or else the region of the first of the application's
        addresses whose region is known. Regions that have left the cluster or were declared lost
        are skipped.
        """
        regions = topology.regions
        self.undecided = []
        if self.wanted_region and region_from_text(self.wanted_region) in regions:
            return region_from_text(self.wanted_region)
        for connection in self.given:
            region = self._region_of(connection, topology)
            if region is None:
                if len(regions) > 1:
                    self.undecided.append(connection)
            elif region in regions:
                return region
        current = self.region
        return current if current is not None and current in regions else regions[0]

    def _region_of(self, connection: NodeConnection, topology: Topology) -> str | None:
        """Return the region of the node at one of the application's addresses, if it is known.

        For an address that is not in the topology, such as a DNS alias, the region is known only
        after a node has responded there.
        """
        address = connection.address
        known = self._region_at.get(address)
        if known is not None and known in topology.regions:
            return known
        for member in topology.members:
            is_listed = not connection.member and address == Address(member.host, member.port)
            if is_listed or member.id == connection.member:
                self._region_at[address] = member.region
                return member.region
        return known

    def _use_region(self, topology: Topology, region: str) -> None:
        self.region = region
        self.remote_members = {
            member.id: None for member in topology.members if member.region != region
        }
        self.owners_by_partition = [entry.owners for entry in entries_of(topology, region)]
        if self.zone:
            near = {member.id for member in topology.members if member.zone == self.zone}
            self._nearest = [
                tuple(sorted(owners, key=lambda owner: owner not in near))
                for owners in self.owners_by_partition
            ]

    def reconsider_region(self, connection: NodeConnection) -> None:
        """Choose the preferred region again if a node responded at a configured address."""
        topology = self.topology
        if topology is not None and connection in self.given:
            region = self._preferred_region(topology)
            if region != self.region:
                self._use_region(topology, region)

    def hold_until(self, request: Request[Any], chosen: NodeConnection) -> int:
        """Return the time until which a request must wait, or 0 to send it to ``chosen`` now.

        A request is delayed while the client is still making its first connection to a node of the
        preferred region, or to an address that may decide which region is preferred. Otherwise a
        race at startup could send the client's first writes to another region, and the client's
        next reads would miss those writes.
        """
        if request.failures.tried or request.target or not request.partition_key:
            return 0
        awaited = self.undecided
        if chosen.member in self.remote_members:
            near = [
                candidate
                for member, candidate in self._by_member.items()
                if member not in self.remote_members
            ]
            awaited = awaited + near
        until = 0
        for connection in awaited:
            if connection.channel and not connection.ready and not connection.failures:
                until = max(until, connection.opened_at + REGION_GRACE_US)
        # Wait for at most a quarter of the request's timeout, so that there is still time to try
        # other regions.
        return min(until, request.submitted_at + (request.deadline - request.submitted_at) // 4)

    def region_problem(self) -> str:
        """Return a warning if the configured region was declared lost, and otherwise "".

        A lost region is not an error, because programs must be able to restart after a failover.
        Raises ``BadRequest`` if the cluster does not know the region.
        """
        wanted = region_from_text(self.wanted_region)
        topology = self.topology
        if not self.wanted_region or topology is None or wanted in topology.regions:
            return ""
        if wanted in topology.removals:
            return (
                f"the client's region {self.wanted_region!r} was declared lost, so requests go to "
                f"{region_name(self.region or '')}"
            )
        names = ", ".join([region_name(region) for region in topology.regions])
        raise BadRequest(
            f"the cluster has no region {self.wanted_region!r}: it has {names}. Correct the "
            "region argument or KVORUM_REGION. If neither is set, the client uses the region of "
            "the first node in its address list"
        )

    def zone_problem(self) -> str:
        """Return a warning if no node is in the client's zone, and otherwise an empty string.

        That is not an error, because the zone's nodes may have left or may not have joined yet.
        """
        members = self.topology.members if self.topology is not None else ()
        zones = sorted(
            {
                member.zone
                for member in members
                if member.zone and member.id not in self.remote_members
            }
        )
        if not self.zone or self.zone in zones:
            return ""
        known_zones = f"the zones are {', '.join(zones)}" if zones else "no node has a zone"
        return (
            f"no node is in the client's zone {self.zone!r}: {known_zones}. Reads will go to "
            "nodes in any zone"
        )

    # Mapping members to connections.

    def _connection_for(self, member: Member) -> NodeConnection:
        """Return the connection for a member's own address, creating it if necessary.

        An existing connection to that address is not reused if another member has responded on it.
        """
        address = Address(member.host, member.port)
        at_address = self._by_address.setdefault(address, [])
        connection = next(
            (candidate for candidate in at_address if candidate.member in (0, member.id)), None
        )
        if connection is None:
            connection = NodeConnection(address, member.id)
            connection.wanted = False  # Do not open the connection until a request needs it.
            self.connections.append(connection)
            at_address.append(connection)
        return connection

    def unmap_other_members(self, connection: NodeConnection) -> None:
        """After a handshake, stop routing other members' requests through this connection.

        Several members can share one address, for example behind a load balancer.
        """
        for member_id, known in list(self._by_member.items()):
            if known is connection and member_id != connection.member:
                member = self.member_named(member_id)
                if member is not None:
                    self._by_member[member_id] = self._connection_for(member)
                else:
                    del self._by_member[member_id]

    def add_member(self, connection: NodeConnection) -> None:
        """After a handshake, route the member's requests through this connection."""
        self._by_member[connection.member] = connection

    def ready_connection(self, member: int) -> NodeConnection | None:
        connection = self._by_member.get(member)
        return connection if connection is not None and connection.ready else None

    def is_duplicate(self, connection: NodeConnection) -> bool:
        """Return whether this connection's member is already connected at another address."""
        other = self._by_member.get(connection.member)
        return other is not None and other is not connection and other.ready

    def member_named(self, node: str | int) -> Member | None:
        """Return the member with this name or id, or None if the topology has no such member."""
        members = self.topology.members if self.topology is not None else ()
        return next((member for member in members if node in (member.id, member.name)), None)

    def choose(self, request: Request[Any], now: int) -> NodeConnection | None:
        """Return the connection on which to send a request now, or None if there is none.

        The first healthy owner is preferred, then any healthy node, which forwards the request. A
        node that is overdue or has recently lacked a quorum is chosen only as a last resort.

        For a retry, nodes that have sent something since the request was submitted come first,
        because the others may be behind the same network partition. Nodes that were already tried
        come last.
        """
        request.to_owner = False
        if request.target:
            connection = self._by_member.get(request.target)
            if connection is None or connection in request.failures.tried:
                return None
            if not connection.ready:
                self._want(connection, now)
                return None
            return connection
        owners = self._owners(request)
        if request.failures.tried:
            chosen = self._choose_for_retry(request, owners, now)
            request.to_owner = chosen is not None and chosen.member in owners
            return chosen
        if self.hinted_writes.is_active(now):
            holder = self.hinted_writes.preferred_for(request, now)
            if holder is not None and holder.member not in self.remote_members:
                request.to_owner = holder.member in owners
                return holder
        recent = self.own_writes.connection_for(request, now)
        if (
            recent is not None
            and recent.is_healthy(now)
            and recent.member not in self.remote_members
            and (self.only_given or recent.member in owners)
        ):
            request.to_owner = recent.member in owners
            return recent
        without_quorum: NodeConnection | None = None
        overdue: NodeConnection | None = None
        if not self.only_given:
            if now < self.slow.active_until and owners and self._may_avoid_slow_nodes(request):
                owners = self.slow.order(
                    request, owners, self._by_member, self.can_hedge(request), now
                )
            for member in owners:
                connection = self._by_member[member]
                if not connection.ready:
                    self._want(connection, now)
                elif connection.awaiting_since and connection.is_overdue(now):
                    overdue = overdue or connection
                elif now - connection.quorum_failed_at < QUORUM_FAILURE_PENALTY_US:
                    without_quorum = without_quorum or connection
                else:
                    request.to_owner = connection.member == member
                    return connection
        chosen = self._choose_any(without_quorum, overdue, now)
        request.to_owner = chosen is not None and chosen.member in owners
        return chosen

    def choose_among(
        self, request: Request[Any], connections: list[NodeConnection], now: int
    ) -> NodeConnection:
        """Return the one of these connections that most likely has the client's earlier writes."""
        owners = self._owners(request)
        preferred = [self.own_writes.connection_for(request, now)]
        preferred += [self._by_member[member] for member in owners]
        chosen = connections[0]
        for connection in reversed(preferred):
            if connection is not None and connection in connections:
                chosen = connection
        request.to_owner = chosen.member in owners
        return chosen

    def owner_set(self, request: Request[Any]) -> tuple[int, ...]:
        """Return the owners of a request's key, in an order that is the same for all such keys."""
        return tuple(sorted(self._owners(request)))

    def note_outage(self, request: Request[Any], now: int) -> None:
        """Record that no node has reached enough of the owners of a request's key."""
        if request.partition_key and request.table_id not in self.atomic:
            self._outage_until = now + OUTAGE_US

    def is_in_outage(self, request: Request[Any], now: int) -> bool:
        """Return whether a refused request should not wait long for a node that has the owners."""
        is_plain = len(request.partition_key) > 0 and request.table_id not in self.atomic
        return now < self._outage_until and is_plain

    def is_bound_to(self, read: Request[Any], connection: NodeConnection, now: int) -> bool:
        """Return whether only this node may serve a read, because it has a hinted write."""
        return self.hinted_writes.is_bound_to(read, connection, now, now < self._outage_until)

    def _may_avoid_slow_nodes(self, request: Request[Any]) -> bool:
        """Return whether a request may go to another owner of its key if the first one is slow.

        Each node orders only its own waiters for a lock, so all clients wait at the Raft leader.
        """
        return bool(request.partition_key) and not (
            request.is_long_poll and request.table_id in self.atomic
        )

    def can_hedge(self, request: Request[Any]) -> bool:
        """Return whether another node could serve a get sooner. A Raft leader has no substitute."""
        return not (self.only_given or request.target or request.table_id in self.atomic)

    def _owners(self, request: Request[Any]) -> tuple[int, ...]:
        """Return the owners of the request's key in order of preference, if the topology is known.

        For an atomic table, the partition's Raft leader comes first if it is known.
        """
        topology = self.topology
        if topology is None or not request.partition_key:
            known, remote = self._by_member, self.remote_members
            return tuple(
                [one for one in request.preferred_members() if one in known and one not in remote]
            )
        number = self._partition_of(topology, request)
        if self._nearest and not request.is_write and request.table_id not in self.atomic:
            return self._nearest[number]
        owners = self.owners_by_partition[number]
        if self._leaders:
            leader = self._leaders.get((request.table_id, number), 0)
            if leader in owners:
                return leader, *[owner for owner in owners if owner != leader]
        return owners

    def rotated_owners(self, partition: int, turn: int) -> tuple[int, ...]:
        """Return a partition's owners in an order that spreads consecutive turns over them.

        Owners in the client's zone come first.
        """
        owners = sorted(self.owners_by_partition[partition])
        first = turn % len(owners)
        owners = owners[first:] + owners[:first]
        if self.zone and self.topology is not None:
            near = {member.id for member in self.topology.members if member.zone == self.zone}
            owners.sort(key=lambda owner: owner not in near)
        return tuple(owners)

    def _partition_of(self, topology: Topology, request: Request[Any]) -> int:
        prefix_hash = self._hashes.get(request.table_id)
        if prefix_hash is None:
            prefix_hash = begin_hash(topology.hash_key, _placement_id(request))
            self._hashes[request.table_id] = prefix_hash
        hashing = prefix_hash.copy()
        hashing.update(request.partition_key)
        return partition_of(hashing.digest(), self._partition_shift)

    def learn_leader(self, request: Request[Any], member: int) -> None:
        """Send later requests for the same table and partition to ``member``, the Raft leader."""
        if self.topology is not None and request.partition_key:
            number = self._partition_of(self.topology, request)
            self._leaders[request.table_id, number] = member

    def _choose_any(
        self, without_quorum: NodeConnection | None, overdue: NodeConnection | None, now: int
    ) -> NodeConnection | None:
        """Return any healthy node in the client's region, or else the best remaining choice.

        The remaining choices are, in order: a local node that recently lacked a quorum, a node of a
        remote region, and a node that is unresponsive or whose region was declared lost.
        ``without_quorum`` and ``overdue`` are owners of the key in the first and the last of these
        groups, if ``choose`` found any.
        """
        connections = self.given if self.only_given else self.connections
        remote: NodeConnection | None = None
        if without_quorum is not None and without_quorum.is_fenced:
            overdue = overdue or without_quorum
            without_quorum = None
        count = len(connections)
        self._round_robin = (self._round_robin + 1) % count
        for offset in range(count):
            connection = connections[(self._round_robin + offset) % count]
            if not connection.ready:
                continue
            if connection.member in self.remote_members:
                remote = remote or (None if connection.is_overdue(now) else connection)
            elif connection.is_overdue(now) or connection.is_fenced:
                overdue = overdue or connection
            elif connection.lacks_quorum(now) or (
                without_quorum is not None and connection.is_idle(now)
            ):
                without_quorum = without_quorum or connection
            else:
                return connection
        if without_quorum is None and remote is None:
            self._want_remote(connections, now)
        return without_quorum or remote or overdue

    def _want_remote(self, connections: list[NodeConnection], now: int) -> None:
        """Ask for connections to a few nodes of remote regions."""
        absent = [
            candidate
            for candidate in connections
            if candidate.member in self.remote_members and not candidate.channel
        ]
        for connection in absent[:REMOTE_CONNECTS_MAX]:
            self._want(connection, now)

    def _choose_for_retry(
        self, request: Request[Any], owners: tuple[int, ...], now: int
    ) -> NodeConnection | None:
        """Return the best connection for retrying a request. See ``choose`` for the order."""
        best: NodeConnection | None = None
        best_rank = (False, False, False, False, -1)
        may_return = now - request.failures.refused_at >= RETRY_AFTER_REFUSAL_US
        others = self.remote_members if self._local_region_responds(now) else {}
        for connection in self.candidates(request):
            if not connection.ready or connection.member in others:
                continue
            overdue = connection.is_overdue(now)
            if connection in request.failures.timed_out:
                fits = connection is not request.failures.tried[-1]
            else:
                # A node that refused the request earlier can be tried again, because it might have
                # regained a quorum.
                fits = connection not in request.failures.tried or (may_return and not overdue)
            if fits:
                is_new = connection not in request.failures.tried
                is_responsive = connection.last_received_at > request.submitted_at
                reaches_others = is_responsive and not connection.lacks_quorum(now)
                is_responsive_owner = is_responsive and connection.member in owners
                rank = (
                    not overdue,
                    is_new,
                    reaches_others,
                    is_responsive_owner,
                    connection.last_received_at,
                )
                if rank > best_rank:
                    best, best_rank = connection, rank
        if best is None and not others:
            self._want_remote(self.candidates(request), now)
        return best

    def _local_region_responds(self, now: int) -> bool:
        """Return whether a usable node of the client's region responds, even if only with errors.

        A node is not usable if its region was declared lost.
        """
        return any(
            connection.ready
            and connection.member not in self.remote_members
            and not (connection.is_overdue(now) or connection.is_fenced)
            for connection in self.connections
        )

    def _want(self, connection: NodeConnection, now: int) -> None:
        connection.wanted = True
        if not connection.channel and connection.retry_at <= now:
            self.to_open.append(connection)

    def want_untried(self, request: Request[Any], now: int) -> None:
        """Ask for connections to a few local nodes that have not refused a request yet.

        Connections are opened on demand, so a client may have one only to the node that refused.
        """
        if self.only_given or request.target:
            return
        owners = self._owners(request)
        untried = [
            connection
            for member, connection in self._by_member.items()
            if member not in self.remote_members
            and not connection.ready
            and connection not in request.failures.tried
            and self.member_named(member) is not None
        ]
        # A connection that is being opened keeps its place, so that no more are opened meanwhile.
        untried.sort(key=lambda each: (each.failures, each.member not in owners))
        for connection in untried[:FAILOVER_CONNECTS_MAX]:
            self._want(connection, now)

    def candidates(self, request: Request[Any]) -> list[NodeConnection]:
        """Return every connection that could carry the request, whether or not it is open."""
        if not request.target:
            return self.given if self.only_given else self.connections
        connection = self._by_member.get(request.target)
        return [connection] if connection is not None else []

    def may_be_reached(self, request: Request[Any], now: int) -> bool:
        """Return whether a first connection attempt is under way to a node that suits the request.

        Nodes that have already failed are not worth waiting for, because they may stay unreachable.
        """
        is_in_outage = self.is_in_outage(request, now)
        if is_in_outage and now - request.submitted_at >= OVERDUE_AFTER_US:
            return False
        return any(
            connection.channel and not connection.ready and not connection.failures
            for connection in self.candidates(request)
            if connection not in request.failures.tried
            and not (is_in_outage and now - connection.opened_at >= OVERDUE_AFTER_US)
        )

    def all_unreachable(self, request: Request[Any]) -> bool:
        """Return whether every node that could serve the request has been found unreachable.

        Only failures since the request was submitted count. The result is false while the client is
        still connecting to an address that is not in the topology, because the required member may
        respond there.
        """
        for connection in self.candidates(request):
            if connection.channel or connection.failed_at < request.submitted_at:
                return False
        opening = [
            candidate for candidate in self.given if candidate.channel and not candidate.failures
        ]
        return all(
            candidate.ready or candidate in self._by_member.values() for candidate in opening
        )

    def causes(self, request: Request[Any]) -> str:
        """Return an error text that lists each candidate's address and why it failed.

        If a node has reported that the outcome is unknown, its message is returned instead.
        """
        if request.failures.doubt_reason:
            return request.failures.doubt_reason
        silent = [
            connection
            for connection in self.candidates(request)
            if not connection.ready
            or connection.silent_since
            or connection in request.failures.tried
        ]
        if self._is_rejected(request):
            # The nodes' rejection messages are long and usually identical, so list each message
            # only once.
            outcome = "no node accepts this client"
            parts = list(
                dict.fromkeys(connection.cause for connection in silent if connection.rejected)
            )
        elif too_old := [each.address for each in silent if each.is_too_old]:
            outcome, parts = f"cannot use {', '.join(map(str, too_old))}", [NODE_TOO_OLD]
        else:
            outcome = "no node answers"
            parts = [
                f"{connection.address}: {connection.cause or 'no answer'}" for connection in silent
            ]
        return f"{outcome}: {'; '.join(parts)}" if parts else outcome

    def error_for(self, request: Request[Any]) -> type[Refused]:
        """Return the exception type for a request that no node has served."""
        if self._is_rejected(request):
            return NotAllowed
        if any(each.is_too_old for each in self.candidates(request)):
            return NodeTooOld
        return NoNodeReachable

    def _is_rejected(self, request: Request[Any]) -> bool:
        """One node's rejection is not the cause of a failure if another accepts this client."""
        candidates = self.candidates(request)
        return any(each.rejected for each in candidates) and not any(
            each.ready for each in candidates
        )


def _placement_id(request: Request[Any]) -> bytes:
    """Return the table id with which a key is hashed. Receipts are stored beside their records."""
    consumer = consumer_of(request.table)
    if consumer is not None and request.table == consumer.receipts_table:
        return consumer.table_id
    return request.table_id
