"""A planned change of home: another region gets the logs of atomic tables, and the voters.

Each step is an epoch of the topology:

1. *copy*: the owners there take the rows of all logs, and exchange their records with home. Nobody
   waits for them, so it may take long, and a cut harms nobody.
2. *joint*: whatever leaders decide and answer needs a majority of the owners there, too. It begins
   when these have all that was there before, and lasts a moment. If they fail, step 1 follows.
3. The voters are there. So it is home now, its owners lead, and the former ones drop their logs: no
   former leader gets a majority any more, as each of them knows of this step.

Until the last one a person can take the change back.
"""

from collections.abc import Collection, Mapping, Sequence

import msgspec

from kvorum.features.rebalancing.transitions import choose_voters, succeed
from kvorum.model.cluster.regions import entries_of, home_of
from kvorum.model.cluster.topology import HomeChange, Topology, Word


def with_next_home(topology: Topology, planner: int, region: str | None) -> Topology:
    """Return the next epoch, in which a region begins to copy the logs; None takes that back."""
    return _step(topology, planner, HomeChange(topology.epoch + 1, region))


def next_step(
    topology: Topology,
    planner: int,
    words: Mapping[int, Word],
    gone: Collection[int],
    doubted: Collection[int] = (),
) -> Topology | None:
    """Return the next epoch if the change of home has its next step to make.

    The planner holds members that are ``gone`` for dead, and ``doubted`` ones perhaps.
    """
    change = topology.home_change
    if change is None or change.next is None:
        return None
    owners = [entry.owners for entry in entries_of(topology, change.next)]
    there = [each for one in owners for each in one]
    if change.joint and not _are_most(owners, there, (*gone, *doubted)):
        return _step(topology, planner, HomeChange(topology.epoch + 1, change.next))
    ready = [member for member, word in words.items() if has_logs(topology, word)]
    if any(entry.others for entry in topology.partitions) or not _are_most(owners, ready, gone):
        return None
    if any(each not in ready and each not in gone for one in owners for each in one):
        return None
    if not change.joint:
        return _step(topology, planner, HomeChange(topology.epoch + 1, change.next, True))
    staying = [each.id for each in topology.staying if each.region == change.next]
    first = [each for each in staying if each not in gone] or staying[:1]
    after = _step(topology, planner, HomeChange(topology.epoch + 1))
    return msgspec.structs.replace(after, voters=choose_voters(after.members, first, gone))


def is_changing(topology: Topology) -> bool:
    """Return whether another region is becoming home."""
    return topology.home_change is not None and topology.home_change.next is not None


def wanted_home(topology: Topology) -> str:
    """Return the region that is home, or becomes it."""
    change = topology.home_change
    if change is not None and change.next is not None:
        return change.next
    return home_of(topology.members, topology.voters)


def has_logs(topology: Topology, word: Word) -> bool:
    """Return whether a member has all logs that it should get, by its word in this epoch."""
    return word.epoch == topology.epoch and topology.ring_size in word.ready


def _are_most(
    owners: Sequence[tuple[int, ...]], members: Collection[int], gone: Collection[int]
) -> bool:
    """Return whether ``members`` that are not gone are most owners of each partition."""
    there = dict.fromkeys([each for each in members if each not in gone])
    return all(2 * sum(each in there for each in one) > len(one) for one in dict.fromkeys(owners))


def _step(topology: Topology, planner: int, change: HomeChange) -> Topology:
    return msgspec.structs.replace(succeed(topology, planner), home_change=change)
