"""Checks a node at the end of each of its turns.

Its memory is bounded:

- ``link bounds``: entries that wait for another node's answers;
- ``overlay bounds``: writes that are not in the engine yet. Room is checked once for a turn's
  clients and once for each batch of another node, so one turn may exceed the bound. A turn that
  begins beyond the bound takes no writes but the node's own notes;
- ``request bounds``: open requests of clients.

And an open request waits for something that will come, not only for its deadline (``stuck``): for
the answer or mark of a peer, a sync of this node's disk, or a lost connection. Otherwise it would
be answered by chance, when another event makes the node go on.
"""

from itertools import chain
from typing import TYPE_CHECKING, Final

from kvorum.features.read_your_writes import ReadYourWritesGet, RemoteReplicaRead
from kvorum.protocol.requests.cross_region_read import RemoteRegionRead
from kvorum.protocol.requests.put import PutCoordinator
from kvorum.wire.batch_client import Link, ReplyHandler

if TYPE_CHECKING:
    from kvorum.simulator.runtime.process import Process

PATIENCE: Final = 50_000  # microseconds; younger requests are not checked
NOTES: Final = 2_000  # bytes of leases, generations and hints that go, in one turn
TOPOLOGY: Final = 400  # bytes that a topology has for each partition, at the most


def judge_bounds(process: "Process", overlay_before: int) -> None:
    """Check a node's memory; its overlay had ``overlay_before`` bytes when the turn began."""
    name = process.machine.name
    for link in process.env.dirty:
        if link.unanswered_bytes > link.queue_bytes_max:
            process.world.fail(
                f"link bounds: {name} has {link.unanswered_bytes} bytes on their way to one node, "
                f"{link.queue_bytes_max} are allowed"
            )
    buffer = process.store.buffer
    if buffer.bytes >= buffer.limit_bytes:
        process.world.crowded = True
    # A topology is written in any case, and with it a vote on the next one.
    notes = NOTES + 2 * TOPOLOGY * process.node.ring.partitions
    if overlay_before >= buffer.limit_bytes and buffer.bytes > overlay_before + notes:
        process.world.fail(
            f"overlay bounds: {name} takes {buffer.bytes - overlay_before} bytes more into an "
            f"overlay that holds {overlay_before} of {buffer.limit_bytes}"
        )
    requests = process.node.requests
    most = process.config.requests_in_flight_max
    if len(requests.open) > most and requests.in_flight > most:
        process.world.fail(
            f"request bounds: {name} has {requests.in_flight} requests under way, "
            f"{most} are allowed"
        )


def judge_stuck(process: "Process") -> None:
    """Check the oldest open request of a node."""
    env = process.env
    oldest = next((each for each in process.node.requests.open if not each.answered), None)
    if oldest is None or env.now - oldest.started_at < PATIENCE:
        return
    if process.node.ring.epoch < process.world.ring.epoch:
        return  # It may have been refused for that, and waits for the newer topology.
    if isinstance(oldest, ReadYourWritesGet) and oldest.is_between_rounds:
        return  # A timer goes on with it.
    links = chain(env.links.values(), env.large_links.values())
    if any(_asks(link, oldest) for link in links):
        return
    if isinstance(oldest, PutCoordinator):
        store = process.store
        own = oldest.replicas.my_bit & ~oldest.on_disk_mask
        syncs = own != 0 and not store.volatile and store.position > store.durable_position
        # The put's write is on this node's disk, and is not counted.
        forgotten = own & oldest.acked and oldest.disk_needed and not store.volatile and not syncs
        skipped = oldest.put_fallbacks is not None and oldest.put_fallbacks.skipped
        if not forgotten and (syncs or oldest.lost or skipped):
            return
    kind = type(oldest).__name__
    process.world.fail(
        f"stuck: {process.machine.name} has had a {kind} open for {env.now - oldest.started_at} "
        "us that nobody owes anything"
    )


def _asks(link: Link, asker: ReplyHandler) -> bool:
    """Return whether the peer owes a request an answer, also to what it has asked far owners."""
    batches = chain(link.in_flight, link.unmarked, link._unsent)
    waiting = chain(
        [each for _, each in link.awaiting],
        link._handlers,
        link.again,
        *[batch.handlers for batch in batches],
    )
    return any(
        each is asker
        or (isinstance(each, RemoteRegionRead | RemoteReplicaRead) and each.get is asker)
        for each in waiting
    )
