"""What every owner of a key itself holds, compared; nobody is helped out and nothing is mended.

Gets cannot show this: an owner that is behind does not count its own copy, not even with r=1, but
asks another one; so one that holds nothing answers like all others.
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

# The values that all owners should hold of each key: none if it was deleted, whether or not they
# still know that. None: whichever, if only all hold the same.
Wanted = dict[str, list[str] | None]

BATCH = 1_000  # as many as one local read may ask for
PAUSE_SECONDS = 0.1


def _rings_of(client: Client) -> list[Ring]:
    """A ring for each region: it has the owners there."""
    topology = client.topology
    first_of = {member.region: member.id for member in reversed(topology.members)}
    return [Ring(topology, first) for first in first_of.values()]


def _owners_of(rings: list[Ring], key: str) -> list[int]:
    """The owners of a key in all regions."""
    place = engine_key(rings[0].hash_key, DEFAULT_TABLE_ID, key.encode(), b"")
    return [owner for ring in rings for owner in ring.owners_of_engine_key(place)]


def unlike(client: Client, wanted: Wanted) -> list[str]:
    """The keys that not every owner holds as wanted. Raises ``KvorumError``: one did not say."""
    rings = _rings_of(client)
    keys = iter(wanted)
    found: list[str] = []
    while batch := list(islice(keys, BATCH)):
        held: dict[str, list[tuple[bool, bool, list[bytes]]]] = {key: [] for key in batch}
        owners = {key: _owners_of(rings, key) for key in batch}
        for member in rings[0].member_ids:
            owned = [key for key in batch if member in owners[key]]
            copies = client.local_get_many("default", owned, node=member) if owned else []
            for key, copy in zip(owned, copies, strict=True):
                held[key].append((copy.known, copy.damaged, sorted(copy.values)))
        for key in batch:
            known, damaged, values = held[key][0]
            some = wanted[key]
            # A put sent again may stand beside itself: what is wanted says nothing of how often.
            right = some is None or (
                known >= bool(some) and {*values} == {value.encode() for value in some}
            )
            if damaged or not right or any(each != held[key][0] for each in held[key]):
                found.append(key)
    return found


def equal_for(client: Client) -> float:
    """For how many seconds all nodes have known themselves equal to those that they compare with.

    These are the other owners of their region, and those with the same place in another one.
    """
    rings = _rings_of(client)
    pairs: set[tuple[int, int]] = set()
    for partition in range(rings[0].partitions):
        owners = [ring.owners(partition) for ring in rings]
        for group in (*owners, *zip(*owners, strict=False)):
            pairs.update(permutations(group, 2))
    told = [one for one in client.statuses().values() if isinstance(one, StatusAnswer)]
    known = {(one.member, peer.member): peer.equal_for for one in told for peer in one.peers}
    return max(min((known.get(pair, 0) for pair in pairs), default=0), 0) / 1e6


def wait_until_equal(addresses: list[str], patience_seconds: float) -> None:
    """Wait until the nodes say that they are equal: a look at all keys would slow them down."""
    watch = Stopwatch()
    with Client(addresses, timeout_seconds=3.0) as client:
        while not equal_for(client) and not watch.is_past(patience_seconds):
            time.sleep(1.0)


def wait_until_alike(
    addresses: list[str], wanted: Wanted, patience_seconds: float
) -> tuple[float, list[str], str]:
    """Look until all owners hold what is wanted of keys that nobody writes any more.

    Returns the wall clock's time since when all nodes call themselves equal, which keys were unlike
    in the last look, and why it was broken off, if it was. A key that was alike is not looked at
    again. The patience is for the time in which no further key becomes alike.
    """
    watch = Stopwatch()
    left = dict(wanted)
    while True:
        problem, equal = "", 0.0
        try:
            with Client(addresses, timeout_seconds=3.0) as client:
                still = {key: wanted[key] for key in unlike(client, left)}
                equal = 0.0 if still else equal_for(client)
            if len(still) < len(left):
                watch = Stopwatch()
            left = still
        except KvorumError as error:
            problem = str(error)
        now = time.time()
        if not (left or problem) or watch.is_past(patience_seconds):
            return now - equal, list(left), problem
        time.sleep(PAUSE_SECONDS)
