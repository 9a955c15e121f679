"""Checks a node's invariants at the end of each event loop iteration.

The node's memory use must be bounded:

- ``link bounds`` limits the requests that await a response from another node.
- ``write buffer bounds`` limits the memtable, which holds writes that are not in the engine yet.
  The node checks for free space once per iteration for clients and once per batch from a peer, so a
  single iteration may exceed the limit. An iteration that begins above the limit may write only the
  node's own metadata, and the records of Raft entries that are in memory already.
- ``request bounds`` limits the open client requests.

In addition, every open request must be waiting for an event other than its deadline (``stuck``): a
peer's response or durability notification, a sync of the local disk, or a reconnection. Otherwise
the request would complete only by chance, when an unrelated event wakes the node.
"""

from itertools import chain
from typing import TYPE_CHECKING, Final

from kvorum.features.read_your_writes import ReadYourWritesGet, RemoteReplicaRead
from kvorum.protocol.requests.cross_region_read import RemoteRegionRead
from kvorum.protocol.requests.put import PutCoordinator
from kvorum.protocol.requests.quorum_read import QuorumRead, RemoteState
from kvorum.wire.batch_client import Link, ReplyHandler

if TYPE_CHECKING:
    from kvorum.simulator.runtime.process import Process

MIN_AGE_US: Final = 50_000  # Requests that are younger than this are not checked for being stuck.
# The number of bytes by which one event loop iteration may exceed the memtable limit. This allows
# for the node's own metadata, such as its clock bound, tombstone removal state and hint removals.
METADATA_BYTES: Final = 2_000
# Upper bound on the size of an encoded topology, per partition.
TOPOLOGY_BYTES_PER_PARTITION: Final = 400


def check_memory_bounds(process: "Process", buffered_before: int) -> None:
    """Check a node's memory use. ``buffered_before`` is the memtable size before the iteration."""
    name = process.machine.name
    for link in process.env.dirty:
        if link.unanswered_bytes > link.queue_bytes_max:
            process.world.fail(
                f"link bounds: {name} has {link.unanswered_bytes} bytes in flight to one node, "
                f"but the limit is {link.queue_bytes_max}"
            )
    buffer = process.store.buffer
    # Allow extra space for a topology and for a vote on the next topology, because a node writes
    # these even if its memtable is full.
    metadata_bytes = (
        METADATA_BYTES + 2 * TOPOLOGY_BYTES_PER_PARTITION * process.node.ring.partitions
    )
    if buffered_before >= buffer.limit_bytes and buffer.bytes > buffered_before + metadata_bytes:
        process.world.fail(
            f"write buffer bounds: {name} added {buffer.bytes - buffered_before} bytes to a "
            f"memtable that already held {buffered_before}, with a limit of {buffer.limit_bytes}"
        )
    requests = process.node.requests
    limit = process.config.requests_in_flight_max
    if len(requests.open) > limit and requests.in_flight > limit:
        process.world.fail(
            f"request bounds: {name} has {requests.in_flight} requests in flight, but the limit "
            f"is {limit}"
        )


def check_not_stuck(process: "Process") -> None:
    """Check that a node's oldest open request is waiting for an event that will occur."""
    env = process.env
    oldest = next((request for request in process.node.requests.open if not request.answered), None)
    if oldest is None or env.now - oldest.started_at < MIN_AGE_US:
        return
    if process.node.ring.epoch < process.world.ring.epoch:
        # The request is not stuck. Replicas might have rejected it because this node's topology is
        # outdated, and it is then waiting for the new topology.
        return
    if isinstance(oldest, ReadYourWritesGet) and oldest.is_between_rounds:
        return  # The request is not stuck, because a timer will make it read the replicas again.
    if isinstance(oldest, QuorumRead) and oldest.remote_state is RemoteState.PAUSED:
        return  # Likewise, a timer will make it read the other regions again.
    links = chain(env.links.values(), env.large_links.values())
    if any(_awaits_response(link, oldest) for link in links):
        return
    if isinstance(oldest, PutCoordinator):
        store = process.store
        own = oldest.replicas.my_bit & ~oldest.on_disk_mask
        syncs = own != 0 and not store.volatile and store.position > store.durable_position
        # A put is stuck if it is still waiting for the local disk although its write has already
        # been synced.
        forgotten = own & oldest.acked and oldest.disk_needed and not store.volatile and not syncs
        skipped = oldest.put_fallbacks is not None and oldest.put_fallbacks.skipped
        if not forgotten and (syncs or oldest.lost or skipped):
            return
    kind = type(oldest).__name__
    process.world.fail(
        f"stuck: {process.machine.name} has had a {kind} open for {env.now - oldest.started_at} "
        "us, and no pending event can complete it"
    )


def _awaits_response(link: Link, request: ReplyHandler) -> bool:
    """Return whether a request is waiting for a response from the peer at the end of ``link``.

    A read that the request has sent to a remote region or to a holder of hints counts as well.
    """
    # This check reads private queues, so that ``Link`` needs no accessors only for the simulator.
    batches = chain(link.in_flight, link.awaiting_sync_ack, link._unsent)  # noqa: SLF001
    waiting = chain(
        [handler for _, handler in link.waiters],
        link._handlers,  # noqa: SLF001
        link.to_retry,
        *[batch.handlers for batch in batches],
    )
    return any(
        handler is request
        or (isinstance(handler, RemoteRegionRead | RemoteReplicaRead) and handler.get is request)
        or (isinstance(request, QuorumRead) and handler is request.hint_read)
        for handler in waiting
    )
