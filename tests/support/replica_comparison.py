"""Compares the replicas on all owners of a key with local reads, which trigger no repair.

Ordinary gets cannot do this. An owner that is catching up does not count its own replica, even with
r=1, and queries another owner. So an owner without any data would respond like all the others.
"""

import time
from itertools import islice, permutations

from kvorum.client.sync_client import Client
from kvorum.errors import KvorumError
from kvorum.model.cluster.ring import Ring
from kvorum.model.key_hashing import engine_key
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.wire.messages import StatusAnswer
from tests.support.waiting import Stopwatch

# The values that all owners should have for each key. An empty list means that the key was deleted,
# whether or not the tombstone still exists. None accepts any values on which all owners agree.
Wanted = dict[str, list[str] | None]

BATCH = 1_000  # The maximum number of keys in one local read.
PAUSE_SECONDS = 0.1


def _rings_of(client: Client) -> list[Ring]:
    """Return one ring per region, each with the owners in that region."""
    topology = client.topology
    first_of = {member.region: member.id for member in reversed(topology.members)}
    return [Ring(topology, first) for first in first_of.values()]


def _owners_of(rings: list[Ring], key: str) -> list[int]:
    """Return the owners of a key in all regions."""
    stored_key = engine_key(rings[0].hash_key, DEFAULT_TABLE_ID, key.encode(), b"")
    return [owner for ring in rings for owner in ring.owners_of_engine_key(stored_key)]


def mismatched_keys(client: Client, wanted: Wanted) -> list[str]:
    """Return the keys for which some owner does not have the expected values.

    Raises ``KvorumError`` if an owner does not respond.
    """
    rings = _rings_of(client)
    keys = iter(wanted)
    mismatched: list[str] = []
    while batch := list(islice(keys, BATCH)):
        replicas: dict[str, list[tuple[bool, bool, list[bytes]]]] = {key: [] for key in batch}
        owners = {key: _owners_of(rings, key) for key in batch}
        for member in rings[0].member_ids:
            owned = [key for key in batch if member in owners[key]]
            copies = client.local_get_many("default", owned, node=member) if owned else []
            for key, copy in zip(owned, copies, strict=True):
                replicas[key].append((copy.known, copy.damaged, sorted(copy.values)))
        for key in batch:
            known, damaged, values = replicas[key][0]
            expected = wanted[key]
            # Compare as sets, because a retried put may appear as two identical siblings.
            is_correct = expected is None or (
                known >= bool(expected) and {*values} == {value.encode() for value in expected}
            )
            if (
                damaged
                or not is_correct
                or any(replica != replicas[key][0] for replica in replicas[key])
            ):
                mismatched.append(key)
    return mismatched


def equal_for(client: Client) -> float:
    """Return for how many seconds all nodes have been in sync with their anti-entropy peers.

    A node's peers are the other owners in its region, and the owner at the same position of the
    preference list in each other region.
    """
    rings = _rings_of(client)
    pairs: set[tuple[int, int]] = set()
    for partition in range(rings[0].partitions):
        owners = [ring.owners(partition) for ring in rings]
        for group in (*owners, *zip(*owners, strict=False)):
            pairs.update(permutations(group, 2))
    statuses = [status for status in client.statuses().values() if isinstance(status, StatusAnswer)]
    known = {
        (status.member, peer.member): peer.equal_for for status in statuses for peer in status.peers
    }
    return max(min((known.get(pair, 0) for pair in pairs), default=0), 0) / 1e6


def wait_until_equal(addresses: list[str], patience_seconds: float) -> None:
    """Wait until the nodes report being in sync. Reading all keys instead would slow them down."""
    watch = Stopwatch()
    with Client(addresses, timeout_seconds=3.0) as client:
        while not equal_for(client) and not watch.is_past(patience_seconds):
            time.sleep(1.0)


def wait_until_alike(
    addresses: list[str], wanted: Wanted, patience_seconds: float
) -> tuple[float, list[str], str]:
    """Poll until all owners have the expected values. The keys must no longer be written.

    Returns the wall-clock time since which all nodes report being in sync, the keys that still
    differed in the last poll, and the error of that poll, if any. A key that has converged is not
    read again. The timeout restarts whenever another key converges.
    """
    watch = Stopwatch()
    remaining = dict(wanted)
    while True:
        problem, equal = "", 0.0
        try:
            with Client(addresses, timeout_seconds=3.0) as client:
                differing = {key: wanted[key] for key in mismatched_keys(client, remaining)}
                equal = 0.0 if differing else equal_for(client)
            if len(differing) < len(remaining):
                watch = Stopwatch()
            remaining = differing
        except KvorumError as error:
            problem = str(error)
        now = time.time()
        if not (remaining or problem) or watch.is_past(patience_seconds):
            return now - equal, list(remaining), problem
        time.sleep(PAUSE_SECONDS)
