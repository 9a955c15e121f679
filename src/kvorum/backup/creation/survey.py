"""Asks the nodes what they hold of some partitions, and decides whether a backup has read enough.

A write was acknowledged by ``w`` nodes of one region. These can be owners, fallback nodes, or nodes
that were owners before the partition moved. A backup therefore has every acknowledged write if, in
every region, fewer than ``w`` of all these nodes remain unread. The nodes of one machine count
only once, as they did for the write (``older_writes.py``).

A node that is catching up counts as unread. If it has merely crashed, it still counts for atomic
tables (``protocol/health/synced_writes.py``), so an incomplete backup can have all their writes.
"""

import zlib
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from typing import Any, Final

from kvorum.backup.creation.catalog import Catalog
from kvorum.backup.creation.older_writes import OlderWriteReports
from kvorum.base.durations import WITNESS_WAIT
from kvorum.base.retry import ProgressTimeout, Retry
from kvorum.client.ops.control_requests import ControlRequest, make_topology_request
from kvorum.client.sync_client import Client
from kvorum.errors import TRANSIENT_ERRORS, CommandFailed, KvorumError, Overloaded
from kvorum.model.cluster.machines import FailureDomains, names_of
from kvorum.model.cluster.regions import entries_of, holders, primary_region_of
from kvorum.model.cluster.topology import FOUNDING_FORMAT, PartitionEntry, Topology
from kvorum.model.dynamodb_names import public_names
from kvorum.model.merkle import LEAF_BYTES, LEAVES
from kvorum.model.placement.derived_fallbacks import entries_with_fallbacks
from kvorum.wire.messages.backup import HashesAnswer, HashesQuery

# Timeout for a hash request, which a node can serve without reading records.
HASHES_TIMEOUT_US: Final = 3_000_000
# How long to wait for nodes to apply their Raft logs, which may need a leader election.
DRAIN_TIMEOUT_SECONDS: Final = 30.0
# After this many attempts, the backup continues although too few nodes of a region respond.
REGION_ATTEMPTS: Final = 3
# After a node fails to respond, the backup sends it no requests for this long.
SKIP_UNRESPONSIVE_US: Final = 30_000_000
# How long to wait for restarted owners to vote again, if their catching up needs a missing node.
VOTES_TIMEOUT_US: Final = WITNESS_WAIT.us + 1_000_000


@dataclass
class Survey:
    """The nodes' reports about one partition, from one round of requests."""

    entries: dict[str, PartitionEntry]  # The partition's nodes in each region.
    machines: FailureDomains
    primary: str  # The primary region.
    min_w: int = 1
    cleared: frozenset[int] = frozenset()
    # The packed hashes of all leaves, for each current or former owner that has responded.
    hashes: dict[int, bytes] = field(default_factory=dict)
    caught_up: set[int] = field(default_factory=set)
    # The members whose records include every write that they acknowledged before the backup began:
    # they have caught up, have applied their Raft logs, and know of no damaged record.
    intact: set[int] = field(default_factory=set)
    # The members that are catching up only because they have crashed, with the nonce of their
    # start. ``intact_for_atomic`` has those of them that meet the other conditions of ``intact``.
    restarted: dict[int, bytes] = field(default_factory=dict)
    intact_for_atomic: set[int] = field(default_factory=set)
    unreachable: set[int] = field(default_factory=set)  # The members that have not responded.
    # The unreachable owners without which other owners cannot finish catching up.
    blocking: set[int] = field(default_factory=set)
    draining: set[int] = field(default_factory=set)  # The members that are applying Raft logs.
    with_hints: set[int] = field(default_factory=set)
    without_hints: set[int] = field(default_factory=set)

    def incomplete_regions(self, records_read: set[int], hints_read: set[int]) -> list[str]:
        """Return the regions in which a write may exist only on members that were not read."""
        return [
            region
            for region, entry in self.entries.items()
            if self._may_be_quorum(entry, _unread(entry, records_read, hints_read))
        ]

    def _may_be_quorum(self, entry: PartitionEntry, members: set[int]) -> bool:
        if len(members) < min(self.min_w, len(entry.owners)):
            return False
        needed = min(self.min_w, self.machines.spanned_by(entry.owners, entry.others))
        return self.machines.count(members) >= needed or not members <= self.cleared

    def unread(self, records_read: set[int], hints_read: set[int]) -> set[int]:
        """Return the members of all regions that may have a write that was not read."""
        entries = self.entries.values()
        return {member for entry in entries for member in _unread(entry, records_read, hints_read)}

    def has_atomic_writes(self, records_read: set[int]) -> bool:
        """Return whether each committed write of the atomic tables is on one of these members."""
        # A region that does not respond may have declared the others lost, and be the primary.
        entry = self.entries.get(self.primary)
        if entry is None or any(
            self.hashes.keys().isdisjoint(e.owners) for e in self.entries.values()
        ):
            return False
        owners = min(len(entry.owners), len(entry.last_owners or entry.owners))
        return len(_record_holders(entry) - records_read) <= owners // 2

    def has_majority(self, region: str, members: Iterable[int]) -> bool:
        owners = self.entries[region].owners
        return 2 * len({*owners}.intersection(members)) > len(owners)

    @property
    def unavailable_regions(self) -> list[str]:
        """The regions that remain incomplete even if everything that was reported is read."""
        return self.incomplete_regions(self.intact, self.with_hints | self.without_hints)


def _record_holders(entry: PartitionEntry) -> set[int]:
    # Future owners are left out, because every write also has a quorum among the current owners.
    return {*entry.owners, *entry.last_owners, *entry.keepers}


def _unread(entry: PartitionEntry, records_read: set[int], hints_read: set[int]) -> set[int]:
    return (_record_holders(entry) - records_read) | ({*holders(entry)} - hints_read)


def assignments_of(topology: Topology) -> dict[str, list[PartitionEntry]]:
    """Return the nodes of all partitions, including fallback nodes, by region."""
    is_format_1 = topology.format == FOUNDING_FORMAT
    return {
        region: list(
            entries_with_fallbacks(topology) if is_format_1 else entries_of(topology, region)
        )
        for region in topology.regions
    }


class Surveyor:
    """Sends the hash requests of one backup, and remembers which nodes do not respond."""

    def __init__(self, client: Client, allow_incomplete: bool, is_base: bool = False) -> None:
        """With ``allow_incomplete``, a single owner is enough if no majority responds.

        The base of a continuous backup also accepts a majority that cannot finish catching up,
        because the logs that these nodes have written since their crash are useless without it.
        """
        self._is_base = is_base
        self._client = client
        self._allow_incomplete = allow_incomplete
        self._backup_id = client.runtime.draw_id()
        self.catalog = Catalog()
        # The reason that is reported if the backup fails. Each error from a node replaces it.
        self.last_error = "they are catching up"
        self._errors: dict[int, str] = {}  # The last error of each member.
        self._skipped_regions: set[str] = set()  # The regions that are no longer waited for.
        # For each unresponsive member, the client's time until which it is skipped.
        self._skip_until: dict[int, int] = {}
        self._topology: Topology | None = None
        self._entries: dict[str, list[PartitionEntry]] = {}
        self._machines = FailureDomains(())
        self._primary = ""
        # It lasts for the whole backup, because a node may hand over its older writes only after
        # the other nodes' records were read.
        self._older_writes = OlderWriteReports()

    @property
    def region(self) -> str:
        """The client's own region, as the topology names it."""
        region, regions = self._client.runtime.routes.region or "", self._client.topology.regions
        return region if region in regions else regions[0]

    def survey(
        self, partitions: Collection[int], on_wait: Callable[[], object]
    ) -> dict[int, Survey]:
        """Survey partitions, and wait for the nodes that a complete backup needs.

        Raises ``CommandFailed`` if no majority of the owners responds in the client's region.
        """
        client = self._client
        retry = Retry(client.runtime)
        drain_timeout = ProgressTimeout(DRAIN_TIMEOUT_SECONDS, client.runtime.now)
        votes_due = client.runtime.now() + VOTES_TIMEOUT_US
        awaited: set[str] = set()
        attempts = 0
        while True:
            surveys = self._survey_once(partitions, awaited)
            if self._topology is not client.topology:
                continue
            attempts += 1
            short = {number: each for number, each in surveys.items() if self._lacks_majority(each)}
            awaited = {region for each in surveys.values() for region in each.unavailable_regions}
            awaited -= self._skipped_regions
            is_draining = any(each.draining for each in surveys.values())
            if short:
                awaited.add(self.region)
                self._fail_if_blocked(short.values(), client.runtime.now() >= votes_due)
            elif not awaited or (
                attempts >= REGION_ATTEMPTS and (not is_draining or drain_timeout.is_over())
            ):
                self._skipped_regions |= awaited
                return surveys
            if attempts > 1:
                on_wait()
                if not retry.pause() and short:
                    raise CommandFailed(self._describe_shortage(*next(iter(short.items()))))
                self._ask({0: make_topology_request()})

    def _lacks_majority(self, survey: Survey) -> bool:
        if survey.has_majority(self.region, survey.caught_up):
            return False
        if self._is_base and survey.blocking and self._has_restarted_majority(survey):
            return False
        return not (self._allow_incomplete and survey.hashes)

    def _has_restarted_majority(self, survey: Survey) -> bool:
        return survey.has_majority(self.region, survey.caught_up | survey.restarted.keys())

    def _fail_if_blocked(self, short: Collection[Survey], are_votes_due: bool) -> None:
        """Fail if a majority responds, but cannot catch up without an unreachable owner."""
        blocking = {
            member
            for survey in short
            if survey.has_majority(self.region, survey.hashes)
            for member in survey.blocking
        }
        has_atomic = all(map(self._has_restarted_majority, short))
        if not blocking or not (has_atomic or are_votes_due):
            return
        missing = ", ".join(names_of(self._client.topology.members, blocking))
        tables, rest = "any table", ""
        if has_atomic:
            others = [table.name for table in self.catalog.tables if table.resolution != "atomic"]
            tables = f"these tables: {', '.join(public_names(others))}"
            rest = "; atomic and DynamoDB tables need only the nodes that are running"
        raise CommandFailed(
            f"no backup was made, because the running nodes cannot finish catching up without "
            f"{missing} ({self._errors[min(blocking)]}), which may have the only replica of some "
            f"writes. A backup could miss acknowledged writes of {tables}. Start {missing} and run "
            "the same command again, or run it now with --incomplete, which saves all that the "
            f"running nodes have{rest}"
        )

    def _describe_shortage(self, partition: int, survey: Survey) -> str:
        """Return the error message for a partition with too few owners."""
        members, owners = self._client.topology.members, {*survey.entries[self.region].owners}
        unreachable = owners & survey.unreachable
        causes, advice = [], "Wait until `kvorum status --check` passes"
        if unreachable:
            missing = ", ".join(names_of(members, unreachable))
            causes.append(f"unavailable: {missing} ({self._errors[min(unreachable)]})")
            advice = f"Start {missing}"
        if behind := owners - survey.caught_up - unreachable:
            names = [member.name for member in members if member.id in behind]
            causes.append(f"catching up: {', '.join(names)}")
        return (
            f"{len(owners - survey.caught_up)} of the {len(owners)} owners of partition "
            f"{partition} cannot be read in full ({'; '.join(causes)}), so the backup could miss "
            f"acknowledged writes. {advice} and run the same command again, or back up the "
            "available data with --incomplete"
        )

    def _survey_once(self, partitions: Iterable[int], awaited: set[str]) -> dict[int, Survey]:
        """Send one round of requests. Unresponsive members are asked only in awaited regions."""
        surveys = {partition: self._new_survey(partition) for partition in partitions}
        wanted: dict[int, list[int]] = {}
        for partition, survey in surveys.items():
            for region, entry in survey.entries.items():
                for member in sorted({*holders(entry)}):
                    if region in awaited or self._is_responsive(member):
                        wanted.setdefault(member, []).append(partition)
        responses = self._query(wanted, wanted.keys() - self.catalog.members)
        unreachable = {member for member in self._errors if member not in responses}
        for survey in surveys.values():
            survey.unreachable = unreachable
        for member, response in responses.items():
            self._add_response(surveys, member, response)
            self._older_writes.add(response.has_no_older_writes)
        min_w, cleared = self.catalog.min_w, self._older_writes.cleared
        for survey in surveys.values():
            survey.min_w, survey.cleared = min_w, cleared
        return surveys

    def _add_response(
        self, surveys: dict[int, Survey], member: int, response: HashesAnswer
    ) -> None:
        size = LEAVES // self._client.topology.ring_size * LEAF_BYTES
        hashes = zlib.decompress(response.hashes) if response.is_compressed else response.hashes
        restarted = set(response.restarted)
        for index, partition in enumerate(response.partitions):
            survey = surveys[partition]
            if not any(member in _record_holders(entry) for entry in survey.entries.values()):
                continue
            survey.hashes[member] = hashes[index * size : (index + 1) * size]
            if partition not in response.behind:
                survey.caught_up.add(member)
                intact = survey.intact
            else:
                owners = survey.entries[self.region].owners
                if member in owners:
                    survey.blocking |= survey.unreachable.intersection(owners, response.awaited)
                if partition not in restarted:
                    continue
                survey.restarted[member] = response.nonce
                intact = survey.intact_for_atomic
            if response.is_draining:
                survey.draining.add(member)
            elif partition not in response.damaged:
                intact.add(member)
        for partition in response.with_hints:
            surveys[partition].with_hints.add(member)
        for partition in response.without_hints:
            surveys[partition].without_hints.add(member)

    def _new_survey(self, partition: int) -> Survey:
        topology = self._client.topology
        if topology is not self._topology:
            self._topology, self._entries = topology, assignments_of(topology)
            self._machines = FailureDomains(topology.members)
            self._primary = primary_region_of(topology.members, topology.voters)
        entries = {region: entries[partition] for region, entries in self._entries.items()}
        return Survey(entries, self._machines, self._primary)

    def refresh_catalog(self) -> None:
        """Ask all responsive members for their tables again."""
        members = [
            each.id for each in self._client.topology.members if self._is_responsive(each.id)
        ]
        self._query({member: [] for member in members}, members)

    def _query(
        self, wanted: dict[int, list[int]], catalogs: Collection[int]
    ) -> dict[int, HashesAnswer]:
        """Ask members for the hashes of partitions, and those in ``catalogs`` for their tables."""
        queries = {
            member: HashesQuery(
                0,
                partitions,
                backup=self._backup_id,
                wants_catalog=member in catalogs,
                accepts_compressed=True,
            )
            for member, partitions in wanted.items()
        }
        responses: dict[int, HashesAnswer] = self._ask(
            {member: ControlRequest(query, HashesAnswer) for member, query in queries.items()}
        )
        for member, response in responses.items():
            if response.epoch > self._client.topology.epoch:
                self._ask({member: make_topology_request()})
            if response.catalog is not None:
                self.catalog.add(member, response.catalog)
        return {
            member: response
            for member, response in responses.items()
            if member in self.catalog.members and response.epoch <= self._client.topology.epoch
        }

    def _ask(self, requests: dict[int, ControlRequest[Any]]) -> dict[int, Any]:
        """Send each request to its member (0 for any), and return the successful responses."""
        for member, request in requests.items():
            request.target, request.timeout = member, HASHES_TIMEOUT_US
        results = self._client.runtime.run_many([*requests.values()], True)
        responses = {}
        for member, result in zip(requests, results, strict=True):
            if isinstance(result, KvorumError):
                self.record_failure(member, result)
            else:
                self._skip_until.pop(member, None)
                self._errors.pop(member, None)
                responses[member] = result
        return responses

    def _is_responsive(self, member: int) -> bool:
        return self._skip_until.get(member, 0) <= self._client.runtime.now()

    def record_failure(self, member: int, error: KvorumError) -> None:
        """Record why a member did not respond. Re-raise the error if it is not transient."""
        if not isinstance(error, TRANSIENT_ERRORS):
            raise error
        self.last_error = self._errors[member] = str(error)
        if not isinstance(error, Overloaded):
            self._skip_until[member] = self._client.runtime.now() + SKIP_UNRESPONSIVE_US
