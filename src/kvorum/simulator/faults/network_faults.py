"""Network faults: network partitions of many shapes, slow paths and connection resets.

``node_faults.py`` describes the signature of a fault. Data sent over a cut path is delayed until
the path heals, because TCP would retransmit it. Only a reset loses data, often in the middle of a
frame.
"""

from collections.abc import Callable, Iterable
from functools import partial
from itertools import combinations
from random import Random
from typing import Final

from kvorum.simulator.faults.membership_changes import MEMBERS_MAX
from kvorum.simulator.plans.plan import PlannedFault
from kvorum.simulator.simulation import World

Pairs = list[tuple[int, int]]
# The maximum duration of each interruption that the ``stalls`` fault causes on a network path.
STALL_MAX_US: Final = 300_000


def _cut(world: World, fault: PlannedFault, pairs: Pairs) -> None:
    world.network.cut(pairs)
    world.until_healed(fault.duration, lambda: world.network.heal(pairs))


def _both_ways(pairs: Iterable[tuple[int, int]]) -> Pairs:
    return [way for first, other in pairs for way in ((first, other), (other, first))]


def _hosts(world: World) -> list[int]:
    return [*world.machines, *(client.host for client in world.clients)]


def _pick_pair(world: World, fault: PlannedFault) -> tuple[int, int] | None:
    """Return two different members, or None if the cluster has only one."""
    node, other = world.pick(fault.node).member, world.pick(fault.other).member
    if node == other:
        other = world.pick(node + 1).member
    return None if node == other else (node, other)


def cut_one_way(world: World, fault: PlannedFault, random: Random) -> str:
    """Block the traffic from one member to another, but not in the opposite direction."""
    pair = _pick_pair(world, fault)
    if pair is None:
        return ""
    _cut(world, fault, [pair])
    return f"{pair[0]}>{pair[1]}"


def cut_pair(world: World, fault: PlannedFault, random: Random) -> str:
    pair = _pick_pair(world, fault)
    if pair is None:
        return ""
    _cut(world, fault, _both_ways([pair]))
    return f"{pair[0]}-{pair[1]}"


def isolate(world: World, fault: PlannedFault, random: Random) -> str:
    """Isolate one member from all other members, and sometimes from the clients as well."""
    alone = world.pick(fault.node).member
    hosts = _hosts(world) if random.random() < 0.3 else list(world.machines)
    others = [host for host in hosts if host != alone]
    if not others:
        return ""
    _cut(world, fault, _both_ways((alone, other) for other in others))
    return str(alone)


def _split_sides(world: World, fault: PlannedFault, sides: dict[int, int]) -> str:
    """Block all traffic between hosts that ``sides`` assigns to different groups."""
    pairs = [
        (host, target)
        for host, side in sides.items()
        for target, other in sides.items()
        if side != other
    ]
    if not pairs:
        return ""
    _cut(world, fault, pairs)
    return " ".join(str(host) for host, side in sides.items() if side)


def split(world: World, fault: PlannedFault, random: Random) -> str:
    """Split the members into two groups, with clients on both sides."""
    return _split_sides(world, fault, {host: random.randrange(2) for host in _hosts(world)})


def halves(world: World, fault: PlannedFault, random: Random) -> str:
    """Split the members into equal halves, so that neither is a majority if possible."""
    members = list(world.machines)
    random.shuffle(members)
    sides = {member: int(index * 2 >= len(members)) for index, member in enumerate(members)}
    sides |= {client.host: random.randrange(2) for client in world.clients}
    return _split_sides(world, fault, sides)


def bridge(world: World, fault: PlannedFault, random: Random) -> str:
    """Split the members into two groups, except for one member that both groups can reach."""
    between = world.pick(fault.node).member
    others = [member for member in world.machines if member != between]
    random.shuffle(others)
    sides = {member: int(index * 2 >= len(others)) for index, member in enumerate(others)}
    cut = _split_sides(world, fault, sides)
    return f"{between} between {cut}" if cut else ""


def ring_of_paths(world: World, fault: PlannedFault, random: Random) -> str:
    """Arrange the members in a ring in which each can reach only its two neighbors."""
    members = list(world.machines)
    random.shuffle(members)
    size = len(members)
    pairs = [
        (members[left], members[right])
        for left in range(size)
        for right in range(left + 2, size)
        if right - left < size - 1
    ]
    if not pairs:
        return ""
    _cut(world, fault, _both_ways(pairs))
    return " ".join(map(str, members))


def apart(world: World, fault: PlannedFault, random: Random) -> str:
    """Isolate all members from each other, and then reconnect them pair by pair."""
    pairs = list(combinations(world.machines, 2))
    random.shuffle(pairs)
    step = fault.duration // (2 * len(pairs) or 1)
    for index, pair in enumerate(pairs):
        ways = _both_ways([pair])
        world.network.cut(ways)
        world.until_healed(fault.duration - index * step, partial(world.network.heal, ways))
    return " ".join(f"{first}-{other}" for first, other in reversed(pairs))


def cut_regions(world: World, fault: PlannedFault, random: Random) -> str:
    """Isolate the regions from each other, including members that join later.

    If the fault's ``amount`` is not zero, only one direction is cut.
    """
    members = range(1, max(MEMBERS_MAX, world.plan.members) + 1)
    hosts = [*members, *(client.host for client in world.clients)]
    regions = {host: world.plan.region_of(host) for host in hosts}
    pairs = [
        (host, target)
        for host, region in regions.items()
        for target, other in regions.items()
        if (region < other if fault.amount else region != other)
    ]
    if not pairs:
        return ""
    _cut(world, fault, pairs)
    return f"{' | '.join(world.plan.regions)}{', one way' if fault.amount else ''}"


def swizzle(world: World, fault: PlannedFault, random: Random) -> str:
    """Isolate several members one by one, and reconnect them in a different order."""
    members = list(world.machines)
    chosen = random.sample(members, random.randint(1, len(members)))
    order = random.sample(chosen, len(chosen))
    step = max(fault.duration // (2 * len(chosen)), 1)
    for index, member in enumerate(chosen):
        pairs = _both_ways((member, other) for other in members if other != member)
        away = (len(chosen) - index + order.index(member)) * step
        world.schedule.after(index * step, _cut_if_unhealed, world, pairs, away)
    return " ".join(map(str, chosen))


def _cut_if_unhealed(world: World, pairs: Pairs, duration: int) -> None:
    if not world.healed:
        world.network.cut(pairs)
        world.until_healed(duration, lambda: world.network.heal(pairs))


def cut_client(world: World, fault: PlannedFault, random: Random) -> str:
    client = random.choice(world.clients)
    member = world.pick(fault.node).member
    pairs = [(client.host, member), (member, client.host)]
    _cut(world, fault, pairs if random.random() < 0.5 else [random.choice(pairs)])
    return f"{client.name}-{member}"


def isolate_client(world: World, fault: PlannedFault, random: Random) -> str:
    """Cut client number ``node`` off from all members, or only from their responses."""
    client = world.clients[(fault.node - 1) % len(world.clients)]
    responses = [(member, client.host) for member in world.machines]
    _cut(world, fault, responses if random.random() < 0.5 else _both_ways(responses))
    return client.name


def reset_client(world: World, fault: PlannedFault, random: Random) -> str:
    """Hold back the responses to a client, and then lose them in a reset of its connections."""
    client = world.clients[(fault.node - 1) % len(world.clients)]
    world.until_healed(fault.duration, lambda: _reset_host(world, client.host))
    _cut(world, fault, [(member, client.host) for member in world.machines])
    return client.name


def slow_paths(world: World, fault: PlannedFault, random: Random) -> str:
    """Slow down all paths from and to one member."""
    member = world.pick(fault.node).member
    paths = [
        world.network.path(*way)
        for way in _both_ways((member, other) for other in _hosts(world) if other != member)
    ]
    for path in paths:
        path.slowness = max(fault.amount, 1)

    def heal() -> None:
        for path in paths:
            path.slowness = 1

    world.until_healed(fault.duration, heal)
    return f"{member} x{fault.amount}"


def stalls(world: World, fault: PlannedFault, random: Random) -> str:
    """Block the traffic between two members repeatedly, for short periods."""
    pair = _pick_pair(world, fault)
    if pair is None:
        return ""
    pairs = _both_ways([pair]) if random.random() < 0.5 else [pair]
    times = max(fault.amount, 1)
    for _ in range(times):
        begin = random.randrange(fault.duration + 1)
        length = min(random.randrange(STALL_MAX_US), fault.duration // times + 1)
        world.schedule.after(begin, _cut_if_unhealed, world, pairs, length)
    return f"{pair[0]}>{pair[1]} {times} times"


def reset(world: World, fault: PlannedFault, random: Random) -> str:
    """Reset a few connections."""
    numbers = list(world.network.connections)
    chosen = random.sample(numbers, min(len(numbers), fault.amount))
    for number in chosen:
        world.network.reset(number)
    return " ".join(map(str, chosen))


def reset_node(world: World, fault: PlannedFault, random: Random) -> str:
    """Reset every connection of one member."""
    member = world.pick(fault.node).member
    _reset_host(world, member)
    return str(member)


def _reset_host(world: World, host: int) -> None:
    for number, (end, other) in list(world.network.connections.items()):
        if host in (end.host, other.host):
            world.network.reset(number)


NETWORK_FAULTS: Final[tuple[Callable[[World, PlannedFault, Random], str], ...]] = (
    cut_one_way, cut_pair, isolate, split, halves, bridge, ring_of_paths, apart, swizzle,
    cut_regions, cut_client, isolate_client, reset_client, slow_paths, stalls, reset, reset_node,
)  # fmt: skip
