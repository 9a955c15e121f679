"""Requests about the log that a backup sends to all nodes, apart from its polls."""

from collections.abc import Collection, Iterable
from functools import partial
from typing import Any, Final

from kvorum.backup.continuous.periods import GapCause, Period
from kvorum.client.ops.control_requests import Answer, ControlRequest
from kvorum.client.sync_client import Client
from kvorum.errors import KvorumError, NotAllowed
from kvorum.model.cluster.machines import FailureDomains
from kvorum.model.cluster.topology import Topology
from kvorum.wire.messages import RestorablePeriod
from kvorum.wire.messages.backup import HashesAnswer, HashesQuery
from kvorum.wire.messages.backup_log import LogAnswer, LogQuery, LogState

RELEASE_TIMEOUT_US: Final = 3_000_000
REPORT_TIMEOUT_US: Final = 500_000


def request_to(
    member: int, query: Any, answer_type: type[Answer], timeout_us: int
) -> ControlRequest[Answer]:
    request = ControlRequest(query, answer_type, target=member)
    # Do not resend a slow request, because that would only add to the node's load.
    request.repeatable = False
    request.timeout = timeout_us
    return request


def cause_of(error: BaseException) -> GapCause:
    """Return why a request for a member's log failed. Re-raise a lack of permission."""
    if isinstance(error, NotAllowed):
        raise error
    return GapCause.UNREACHABLE


def reconnect_now(client: Client, members: Collection[int]) -> None:
    """Let the next request to some members connect without waiting for the client's backoff."""
    for connection in list(client.runtime.routes.connections):
        if connection.member in members:
            connection.retry_at = 0


def release_logs(
    client: Client, reader: bytes, members: Iterable[int]
) -> list[LogAnswer | KvorumError]:
    """Let members discard their logs. Those that miss the request do so when the lease ends."""
    requests = [
        request_to(member, LogQuery(0, reader, 0), LogAnswer, RELEASE_TIMEOUT_US)
        for member in members
    ]
    return client.runtime.run_many(requests, True)


def request_save(client: Client) -> None:
    """Ask the running services to save a restore point after their next poll.

    Errors are ignored, because a service that misses the request saves a few seconds later.
    """
    query = partial(LogQuery, 0, client.runtime.draw_id(), 0, wants_save=True)
    requests = [
        request_to(member.id, query(), LogAnswer, REPORT_TIMEOUT_US)
        for member in client.topology.members
    ]
    client.runtime.run_many(requests, True)


def members_without_log(client: Client) -> list[int]:
    """Return the reachable members that can never send a log. Nothing changes on the nodes."""
    members = [member.id for member in client.topology.members]
    results = release_logs(client, client.runtime.draw_id(), members)
    without_log = []
    for member, result in zip(members, results, strict=True):
        if isinstance(result, NotAllowed):
            raise result
        if isinstance(result, LogAnswer) and result.state is LogState.NO_LOG:
            without_log.append(member)
    return without_log


def are_too_many(topology: Topology, missing: Collection[int]) -> bool:
    """Return whether some members of one region may be a quorum of the default table's writes."""
    machines = FailureDomains(topology.members)
    for region in topology.regions:
        members = {member.id for member in topology.members if member.region == region}
        quorum = min(topology.default_w, machines.count(members))
        if machines.count(members.intersection(missing)) >= quorum:
            return True
    return False


def report_restorable(client: Client, period: Period | None, keep_seconds: int) -> None:
    """Tell the nodes the first and last restorable seconds, and how long data is kept.

    A node that misses the report hears it from another node, or receives the next one.
    """
    earliest, latest = [round(time.timestamp()) for time in period] if period else (0, 0)
    report = RestorablePeriod(earliest, latest)
    requests = [
        request_to(
            member.id,
            HashesQuery(0, [], restorable=report, keep_seconds=keep_seconds),
            HashesAnswer,
            REPORT_TIMEOUT_US,
        )
        for member in client.topology.members
    ]
    client.runtime.run_many(requests, True)
