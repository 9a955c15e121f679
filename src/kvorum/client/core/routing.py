"""Chooses the node to which each request is sent."""

from __future__ import annotations

from collections import deque
from typing import Any, Final

from kvorum.client.core.node_connection import SHORT_FOR, Contact
from kvorum.client.net.addresses import Address
from kvorum.client.ops.requests import MUTE_AGAIN_TIMEOUT, Request
from kvorum.errors import BadRequest, NoNodeReachable, NotAllowed, Refused
from kvorum.model.cluster.lost_regions import is_newer, line_of, removals_text
from kvorum.model.cluster.regions import entries_of, region_from_text, region_name
from kvorum.model.cluster.topology import CLUSTER_ID_BYTES, Member, Topology
from kvorum.model.key_hashing import begin_hash, blake2b, partition_of, partition_shift

# A node that has refused a request may be sent the same request again after this time.
REFUSED_AGAIN: Final = 50_000
# How many nodes of remote regions to connect to at once while no local node responds.
FAR_AT_ONCE: Final = 2
# How long requests wait for the first connections to the preferred region, instead of going to a
# node of another region that happened to connect sooner.
REGION_GRACE: Final = 500_000
# The maximum number of unanswered hedged requests: overdue requests that were also sent to another
# node.
REPEATS_MAX: Final = 64
LOOK_AGAIN: Final = 10_000  # How long an overdue request waits before it checks that limit again.
LOOK_AGAIN_EACH: Final = 20  # Added to that wait for each open request.


class Routes:
    """The nodes that a session knows, and the mapping from a key to one of them.

    There is a ``NodeConnection`` for each address that the application gave, and for each member of
    the topology that is not reached through one of those. They are kept for the life of the
    session.

    A client prefers one region, so that it reads its own writes: the configured region, or else the
    region of its first address. It uses other regions only while no node of that region responds.
    """

    def __init__(self, addresses: list[Address]) -> None:
        self.contacts = [Contact(address) for address in addresses]
        self.given = self.contacts[:]
        self._at = {contact.address: [contact] for contact in self.contacts}
        # Send requests only to the given addresses, even if they are not owners. This is useful for
        # testing a single node.
        self.only_given = False
        self.zone = ""  # The client's zone, if any. Gets prefer owners in this zone.
        # The configured region, or empty for the region of the first address.
        self.wanted_region = ""
        self.region: str | None = None  # The region in use, or None until the topology is known.
        # The region that each given address led to when that first became known. It is kept, so
        # that a load balancer in front of several regions does not move the client back and forth.
        self._region_at: dict[Address, str] = {}
        # Given addresses of unknown region that would take precedence over the current choice.
        self.undecided: list[Contact] = []
        self.far: dict[int, None] = {}  # The ids of the members in remote regions.
        # The ids of the atomic tables. Their gets go to the Raft leader instead of the nearest
        # owner.
        self.atomic: dict[bytes, None] = {}
        self._owned_by: list[tuple[int, ...]] = []  # The owners of each partition.
        # The owners of each partition, with those in the client's zone first.
        self._nearest: list[tuple[int, ...]] = []
        # Connections that routing needs, and that the session should open.
        self.to_open: list[Contact] = []
        self._by_member: dict[int, Contact] = {}
        # The Raft leader by table id and partition, as learned from forwarded requests.
        self._leaders: dict[tuple[bytes, int], int] = {}
        self.topology: Topology | None = None
        self._partition_shift = 0
        # For each table id, the hash state from which the hashing of each key continues.
        self._hashes: dict[bytes, blake2b] = {}
        self._turn = 0
        # Overdue requests that were also sent to another node.
        self._repeats: deque[Request[Any]] = deque()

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
        self._use_region(topology, self._preferred_region(topology))
        self._partition_shift = partition_shift(topology.ring_size)
        self._hashes = {}
        for member in topology.members:
            known = self._by_member.get(member.id)
            if known is None or (
                not known.ready and known.address != Address(member.host, member.port)
            ):  # The member is new, or its address may have changed.
                self._by_member[member.id] = self._contact_of(member)

    def inherit(self, other: Routes) -> None:
        """Copy the preferences and the topology from another session of the same client."""
        self.only_given = other.only_given
        self.zone = other.zone
        self.wanted_region = other.wanted_region
        self.region = other.region
        self._region_at = other._region_at.copy()
        if other.topology is not None:
            self.learn(other.topology)

    def problem_with(self, line: bytes) -> str:
        """Return why a node with this list of lost regions cannot be used, or "" if it can.

        Clients choose between topologies by the same rule as nodes. If two sides have declared each
        other lost, a client stays with the side whose topology it learned first.
        """
        if self.topology is None:
            return ""
        own = line_of(self.topology)
        line = own[:CLUSTER_ID_BYTES] + line[CLUSTER_ID_BYTES:]
        if line.startswith(own):
            return ""
        if own.startswith(line):
            return f"the node has not yet learned that {removals_text(own)} was declared lost"
        return (
            f"the node has declared {removals_text(line)} lost, but this client's nodes have "
            f"declared {removals_text(own)} lost: these are two clusters now"
        )

    # The client's region.

    def _preferred_region(self, topology: Topology) -> str:
        """Return the wanted region, or else that of the first given address that has a known one.

        Regions that have left the cluster or were declared lost are skipped.
        """
        regions = topology.regions
        self.undecided = []
        if self.wanted_region and region_from_text(self.wanted_region) in regions:
            return region_from_text(self.wanted_region)
        for contact in self.given:
            region = self._region_of(contact, topology)
            if region is None:
                if len(regions) > 1:
                    self.undecided.append(contact)
            elif region in regions:
                return region
        current = self.region
        return current if current is not None and current in regions else regions[0]

    def _region_of(self, contact: Contact, topology: Topology) -> str | None:
        """Return the region behind a given address, or None if it is not known yet.

        An address that is not in the topology, such as a DNS alias, has to respond first.
        """
        address = contact.address
        known = self._region_at.get(address)
        if known is not None and known in topology.regions:
            return known
        for member in topology.members:
            is_listed = not contact.member and address == Address(member.host, member.port)
            if is_listed or member.id == contact.member:
                self._region_at[address] = member.region
                return member.region
        return known

    def _use_region(self, topology: Topology, region: str) -> None:
        self.region = region
        self.far = {member.id: None for member in topology.members if member.region != region}
        self._owned_by = [entry.owners for entry in entries_of(topology, region)]
        if self.zone:
            near = {member.id for member in topology.members if member.zone == self.zone}
            self._nearest = [
                tuple(sorted(owners, key=lambda owner: owner not in near))
                for owners in self._owned_by
            ]

    def reconsider_region(self, contact: Contact) -> None:
        """Choose the region again if a node has responded at one of the given addresses."""
        topology = self.topology
        if topology is not None and contact in self.given:
            region = self._preferred_region(topology)
            if region != self.region:
                self._use_region(topology, region)

    def hold_until(self, request: Request[Any], chosen: Contact) -> int:
        """Return until when a request should wait instead of going to ``chosen``; 0 if not at all.

        It waits while the first connection to a node of the preferred region is being made, or to
        an address that may decide the region. Otherwise a race at start-up would send a client's
        first writes to another region, where its next reads would miss them.
        """
        if request.tried or request.target or not request.partition_key:
            return 0
        awaited = self.undecided
        if chosen.member in self.far:
            near = [each for member, each in self._by_member.items() if member not in self.far]
            awaited = awaited + near
        until = 0
        for contact in awaited:
            if contact.channel and not contact.ready and not contact.failures:
                until = max(until, contact.opened_at + REGION_GRACE)
        # Most of the request's time is left for the other regions.
        return min(until, request.submitted_at + (request.deadline - request.submitted_at) // 4)

    def region_problem(self) -> str:
        """Return a warning if the wanted region was declared lost, and otherwise nothing.

        That is not an error, because programs must be able to restart after a failover. Raises
        ``BadRequest`` if the cluster does not know the region.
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
            "region argument or KVORUM_REGION, or leave it out to use the first address's region"
        )

    def zone_problem(self) -> str:
        """Return a warning if no node is in the client's zone, and otherwise an empty string.

        That is not an error, because the zone's nodes may have left or may not have joined yet.
        """
        members = self.topology.members if self.topology is not None else ()
        zones = sorted({each.zone for each in members if each.zone and each.id not in self.far})
        if not self.zone or self.zone in zones:
            return ""
        there_are = f"the zones are {', '.join(zones)}" if zones else "no node has a zone"
        return (
            f"no node is in the client's zone {self.zone!r}: {there_are}. Gets will go to any zone"
        )

    # Mapping members to connections.

    def _contact_of(self, member: Member) -> Contact:
        """Return the connection for a member's own address, creating it if necessary.

        An existing connection to that address is not reused if another member has responded on it.
        """
        address = Address(member.host, member.port)
        there = self._at.setdefault(address, [])
        contact = next((each for each in there if each.member in (0, member.id)), None)
        if contact is None:
            contact = Contact(address, member.id)
            contact.wanted = False  # It is opened when a request needs it.
            self.contacts.append(contact)
            there.append(contact)
        return contact

    def leave_others(self, contact: Contact) -> None:
        """After a handshake, stop routing other members' requests through this connection.

        Several members can share one address, for example behind a load balancer.
        """
        for member_id, known in list(self._by_member.items()):
            if known is contact and member_id != contact.member:
                member = self.member_named(member_id)
                if member is not None:
                    self._by_member[member_id] = self._contact_of(member)
                else:
                    del self._by_member[member_id]

    def add_member(self, contact: Contact) -> None:
        """After a handshake, route the member's requests through this connection."""
        self._by_member[contact.member] = contact

    def is_double(self, contact: Contact) -> bool:
        """Return whether this connection's member is already connected at another address."""
        other = self._by_member.get(contact.member)
        return other is not None and other is not contact and other.ready

    def member_named(self, node: str | int) -> Member | None:
        """Return the member with this name or id, or None if the topology has no such member."""
        members = self.topology.members if self.topology is not None else ()
        return next((member for member in members if node in (member.id, member.name)), None)

    def choose(self, request: Request[Any], now: int) -> Contact | None:
        """Return the connection on which to send a request now, or None if there is none.

        The first healthy owner is preferred, then any healthy node, which forwards the request. A
        node that is overdue or has recently lacked a quorum is chosen only as a last resort.

        For a retry, nodes that have sent something since the request was submitted come first,
        because the others may be behind the same network partition. Nodes that were already tried
        come last.
        """
        request.to_owner = False
        if request.target:
            contact = self._by_member.get(request.target)
            if contact is None or contact in request.tried:
                return None
            if not contact.ready:
                self._want(contact, now)
                return None
            return contact
        owners = self._owners(request)
        if request.tried:
            chosen = self._heard_last(request, owners, now)
            request.to_owner = chosen is not None and chosen.member in owners
            return chosen
        short: Contact | None = None
        doubtful: Contact | None = None
        if not self.only_given:
            for member in owners:
                contact = self._by_member[member]
                if not contact.ready:
                    self._want(contact, now)
                elif contact.owing_since and contact.is_doubtful(now):
                    doubtful = doubtful or contact
                elif now - contact.short_at < SHORT_FOR:
                    short = short or contact
                else:
                    request.to_owner = contact.member == member
                    return contact
        chosen = self._any_fit(short, doubtful, now)
        request.to_owner = chosen is not None and chosen.member in owners
        return chosen

    def _owners(self, request: Request[Any]) -> tuple[int, ...]:
        """Return the owners of the request's key in order of preference, if the topology is known.

        For an atomic table, the partition's Raft leader comes first if it is known.
        """
        topology = self.topology
        if topology is None or not request.partition_key:
            return ()
        number = self._partition_of(topology, request)
        if self._nearest and not request.changes and request.table_id not in self.atomic:
            return self._nearest[number]
        owners = self._owned_by[number]
        if self._leaders:
            leader = self._leaders.get((request.table_id, number), 0)
            if leader in owners:
                return leader, *[owner for owner in owners if owner != leader]
        return owners

    def _partition_of(self, topology: Topology, request: Request[Any]) -> int:
        begun = self._hashes.get(request.table_id)
        if begun is None:
            begun = begin_hash(topology.hash_key, request.table_id)
            self._hashes[request.table_id] = begun
        hashing = begun.copy()
        hashing.update(request.partition_key)
        return partition_of(hashing.digest(), self._partition_shift)

    def learn_leader(self, request: Request[Any], member: int) -> None:
        """Send later requests for the same table and partition to ``member``, the Raft leader."""
        if self.topology is not None and request.partition_key:
            number = self._partition_of(self.topology, request)
            self._leaders[request.table_id, number] = member

    def _any_fit(self, short: Contact | None, doubtful: Contact | None, now: int) -> Contact | None:
        """Return any healthy node in the client's region, or else the best remaining choice.

        The remaining choices are, in order: a local node that recently lacked a quorum, a node of a
        remote region, and an overdue or fenced node. The arguments are the owners that ``choose``
        has found in the first and last of these states.
        """
        contacts = self.given if self.only_given else self.contacts
        far: Contact | None = None
        if short is not None and short.stands_still:
            doubtful = doubtful or short
            short = None
        count = len(contacts)
        self._turn = (self._turn + 1) % count
        for offset in range(count):
            contact = contacts[(self._turn + offset) % count]
            if not contact.ready:
                continue
            if contact.member in self.far:
                far = far or (None if contact.is_doubtful(now) else contact)
            elif contact.is_doubtful(now) or contact.stands_still:
                doubtful = doubtful or contact
            elif contact.is_short(now) or (short is not None and contact.is_quiet(now)):
                short = short or contact
            else:
                return contact
        if short is None and far is None:
            self._want_far(contacts, now)
        return short or far or doubtful

    def _want_far(self, contacts: list[Contact], now: int) -> None:
        """Ask for connections to a few nodes of remote regions."""
        absent = [each for each in contacts if each.member in self.far and not each.channel]
        for contact in absent[:FAR_AT_ONCE]:
            self._want(contact, now)

    def _heard_last(
        self, request: Request[Any], owners: tuple[int, ...], now: int
    ) -> Contact | None:
        """Return the best connection for retrying a request. See ``choose`` for the order."""
        best: Contact | None = None
        best_rank = (False, False, False, False, -1)
        may_return = now - request.refused_at >= REFUSED_AGAIN
        others = self.far if self._is_answered_near(now) else {}
        for contact in self.candidates(request):
            if not contact.ready or contact.member in others:
                continue
            doubtful = contact.is_doubtful(now)
            if contact in request.left:
                fits = contact is not request.tried[-1]
            else:  # A node that refused the request may be able to reach a quorum by now.
                fits = contact not in request.tried or (may_return and not doubtful)
            if fits:
                is_new = contact not in request.tried
                is_there = contact.heard_at > request.submitted_at
                reaches_others = is_there and not contact.is_short(now)
                is_near = is_there and contact.member in owners
                rank = (not doubtful, is_new, reaches_others, is_near, contact.heard_at)
                if rank > best_rank:
                    best, best_rank = contact, rank
        if best is None and not others:
            self._want_far(self.candidates(request), now)
        return best

    def _is_answered_near(self, now: int) -> bool:
        """Return whether any unfenced node of the client's region responds, even with refusals."""
        return any(
            contact.ready
            and contact.member not in self.far
            and not (contact.is_doubtful(now) or contact.stands_still)
            for contact in self.contacts
        )

    def wait_to_repeat(self, request: Request[Any], now: int, open_requests: int) -> int:
        """Return 0 if an overdue request may also go to another node, or else how long to wait.

        Hedging keeps a request from waiting for a node behind a network partition. But all nodes
        are slow under overload, and sending every request to every node would multiply the load and
        prolong the overload. So only a limited number of requests are hedged at a time.
        """
        repeats = self._repeats
        while repeats and (repeats[0].done or repeats[0].sent_at + MUTE_AGAIN_TIMEOUT <= now):
            repeats.popleft()
        if len(repeats) >= REPEATS_MAX:
            return LOOK_AGAIN + open_requests * LOOK_AGAIN_EACH
        repeats.append(request)
        return 0

    def _want(self, contact: Contact, now: int) -> None:
        contact.wanted = True
        if not contact.channel and contact.retry_at <= now:
            self.to_open.append(contact)

    def candidates(self, request: Request[Any]) -> list[Contact]:
        """Return every connection that could carry the request, whether or not it is open."""
        if not request.target:
            return self.given if self.only_given else self.contacts
        contact = self._by_member.get(request.target)
        return [contact] if contact is not None else []

    def may_be_reached(self, request: Request[Any]) -> bool:
        """Return whether a first connection attempt to an untried candidate is in progress.

        Nodes that have already failed are not worth waiting for, because they may stay unreachable.
        """
        return any(
            contact.channel and not contact.ready and not contact.failures
            for contact in self.candidates(request)
            if contact not in request.tried
        )

    def is_hopeless(self, request: Request[Any]) -> bool:
        """Return whether connecting to every candidate has failed since the request was submitted.

        The result is false while a given address outside the topology is still connecting, because
        the wanted member may respond there.
        """
        for contact in self.candidates(request):
            if contact.channel or contact.failed_at < request.submitted_at:
                return False
        opening = [each for each in self.given if each.channel and not each.failures]
        return all(each.ready or each in self._by_member.values() for each in opening)

    def causes(self, request: Request[Any]) -> str:
        """Return an error text that lists each candidate's address and why it failed.

        If a node has reported that the outcome is unknown, its message is returned instead.
        """
        if request.doubt:
            return request.doubt
        silent = [
            contact
            for contact in self.candidates(request)
            if not contact.ready or contact.silent_since or contact in request.tried
        ]
        if any(contact.barred for contact in silent):
            # The rejections are long and usually identical, so list each text once.
            outcome = "no node accepts this client"
            parts = list(dict.fromkeys(contact.cause for contact in silent if contact.barred))
        else:
            outcome = "no node answers"
            parts = [f"{contact.address}: {contact.cause or 'no answer'}" for contact in silent]
        return f"{outcome}: {'; '.join(parts)}" if parts else outcome

    def error_for(self, request: Request[Any]) -> type[Refused]:
        """Return the exception type for a request that no node has served."""
        if any(contact.barred for contact in self.candidates(request)):
            return NotAllowed
        return NoNodeReachable
