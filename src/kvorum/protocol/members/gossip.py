"""Gossip: spreads beliefs about members, and topology, tables and users, at a constant load.

**Rumours** (``../protocol/broadcast_queue.py``) travel on the messages that the failure detector sends anyway.

**Push-pull** finds what rumours have missed. Every message names the sender's versions of topology
and tables. Two nodes whose versions differ exchange all they know. A node also does that with the
first members it connects to after a start, and with a random member at long intervals, which grow
with the cluster.

What follows from a belief is decided by ``Membership``.
"""

from collections.abc import Callable
from typing import Final

from kvorum.model.cluster.member_status import FIRST_INCARNATION as FIRST
from kvorum.model.cluster.member_status import INCARNATION_MAX, Belief, State, is_news
from kvorum.model.cluster.topology import TOPOLOGY_FORMAT
from kvorum.protocol.core import Core
from kvorum.wire.messages import Message
from kvorum.wire.messages.gossip import News, PushPull, PushPulled, TopologyTold, TopologyWanted

START_PULLS: Final = 3  # push-pulls after a start
PULLED_MEMBERS: Final = 128  # in larger clusters the interval of push-pulls grows with n
CORRECTIONS_MAX: Final = 2  # corrections kept for one member
COMPARED_MAX: Final = 256  # pairs of versions remembered
ID_BYTES_MAX: Final = 16  # of a store id, and of a nonce
MEMBER_BITS: Final = 16
FETCH_PAUSE: Final = 50_000  # between two requests for a newer topology


class Gossip:
    """The gossip of one node."""

    __slots__ = (
        "_compared", "_core", "_corrections", "_fetched_at", "_members", "_number", "_pulls_left",
        "own",
    )  # fmt: skip

    def __init__(self, core: Core) -> None:
        self._core = core
        self._members = core.members
        self.own = core.handshakes.own_belief()  # Every message carries it.
        self._number = 0
        self._corrections: dict[int, dict[int, Belief]] = {}  # member -> newer beliefs to send it
        # Versions of a peer and of this node -> when a push-pull compared them.
        self._compared: dict[tuple[int, int, int, int], int] = {}
        self._pulls_left = START_PULLS
        self._fetched_at = -FETCH_PAUSE
        core.timers.at(core.env.now + self._pull_pause(), self.pull_again)

    # Learning.

    def learn(self, belief: Belief) -> None:
        self._learn(belief, old=belief.state == State.ALIVE and belief.incarnation == FIRST)

    def _learn(self, belief: Belief, old: bool) -> None:
        """Merge a belief, and spread it if it is news to others.

        An ``old`` belief is spread only if this node knew something of the member before. Otherwise
        it is probably new to this node alone: a member's first state, or the result of the first
        push-pulls after a start.
        """
        if not _is_sound(belief):
            return
        if belief.member == self._core.me:
            self._core.membership.detector.on_own(belief)
            return
        held = self._members.of(belief.member)
        if held is None:
            return  # This node's topology does not name the member.
        if self._members.merge_belief(belief, self._core.env.now):
            if held.incarnation or held.state or not old:
                self._core.broadcasts.enqueue(belief.member, belief)
            self._core.membership.on_belief(held, belief)
        elif (
            belief.state == State.SUSPECT
            and held.state == State.SUSPECT
            and belief.incarnation == held.incarnation
            and self._core.membership.detector.on_same(belief)
        ):
            self._core.broadcasts.enqueue(belief.by << MEMBER_BITS | belief.member, belief)

    def merge_news(self, member: int, news: News) -> None:
        """Merge the news in a message of ``member``, and compare versions."""
        if news.own.member == member:
            self.learn(news.own)
            self._correct(member, news.own)
        for belief in news.beliefs:
            self.learn(belief)
            if belief.state != State.ALIVE:
                self._correct(member, belief)
        self._learn_versions(member, news)
        if news.tables_version != self._core.tables.version:
            self._compare(member, news, self.pull)
        elif news.topology_epoch > self._core.topology_sync.newest.epoch:
            self._compare(member, news, self._ask_for_topology)

    def _learn_versions(self, member: int, news: News) -> None:
        """Merge tables and users, and note which topology the member has."""
        self._core.tables.learn(news.tables, news.users)
        self._core.topology_sync.epochs[member] = news.topology_epoch

    def _correct(self, teller: int, belief: Belief) -> None:
        """Send the teller a newer belief with the next message, if this node has one.

        That informs members that a refutation has not reached, and restarted members of what is
        believed of them.
        """
        held = self._members.of(belief.member)
        if held is not None and is_news(belief, held):
            corrections = self._corrections.setdefault(teller, {})
            if len(corrections) < CORRECTIONS_MAX:
                corrections[belief.member] = held

    # Spreading.

    def _news(self, beliefs: list[Belief]) -> News:
        """Return news that name this node's versions of topology and tables."""
        core = self._core
        return News(self.own, core.topology_sync.newest.epoch, core.tables.version, beliefs, [])

    def news_for(self, member: int) -> News:
        news = self._news([])
        held = self._members.of(member)
        corrections = self._corrections.pop(member, None)
        if corrections is not None:
            news.beliefs.extend(corrections.values())
        if held is not None and held.state != State.ALIVE and held not in news.beliefs:
            news.beliefs.append(held)  # A suspect must learn of it, to refute it.
        self._core.broadcasts.piggyback(news, member)
        return news

    # Push-pull.

    def on_open(self, member: int) -> None:
        """Make a push-pull with a new connection, if it is one of the first after a start."""
        if self._pulls_left:
            self._pulls_left -= 1
            self.pull(member)

    def pull_again(self) -> None:
        """Make the regular push-pull with a random member."""
        on_call = self._core.env.on_demand
        candidates = [
            belief.member
            for belief in self._members.beliefs()
            if belief.state < State.DEAD and belief.member not in on_call
        ]
        if candidates:
            self.pull(self._core.env.random.choice(candidates))
        self._core.timers.at(self._core.env.now + self._pull_pause(), self.pull_again)

    def _pull_pause(self) -> int:
        interval = self._core.config.push_pull_interval_ms * 1000
        pause = interval * (1 + len(self._members) // PULLED_MEMBERS)
        return pause + self._core.env.random.randrange(pause // 8)

    def _compare(self, member: int, news: News, ask: Callable[[int], bool]) -> None:
        """Ask a member whose versions differ, once for each pair of versions.

        If that does not make them equal, one side refuses something, and asking again would not
        help either.
        """
        core = self._core
        pair = (
            news.tables_version,
            news.topology_epoch,
            core.tables.version,
            core.topology_sync.newest.epoch,
        )
        now = core.env.now
        tried = self._compared.get(pair)
        if tried is not None and now - tried < core.config.push_pull_interval_ms * 1000:
            return
        if len(self._compared) >= COMPARED_MAX:
            self._compared.clear()
        if ask(member):
            self._compared[pair] = now

    def _ask_for_topology(self, member: int) -> bool:
        """Ask a member for its newer topology; return False if there is no connection to it."""
        core = self._core
        if core.peer_features.formats.get(member, 0) < TOPOLOGY_FORMAT:
            return self.pull(member)  # It knows no changes.
        return core.env.send(member, TopologyWanted(core.topology_sync.newest.epoch))

    def fetch_topology(self, member: int) -> bool:
        """Ask a member that requests have shown to be ahead; return False if it is too early."""
        now = self._core.env.now
        if now - self._fetched_at < FETCH_PAUSE:
            return False
        if self._ask_for_topology(member):
            self._fetched_at = now
        return True

    def pull(self, member: int) -> bool:
        """Make a push-pull with a member; return False if there is no connection to it."""
        self._number += 1
        everything = self._news(self._members.beliefs())
        sent = self._core.env.send(member, PushPull(self._number, everything))
        if sent:
            self._core.env.counters.push_pulls += 1
        return sent

    def on_pull(self, member: int, asked: PushPull) -> PushPulled:
        """Merge all that a member knows; return all that this node does."""
        self._learn_all(member, asked.news)
        everything = self._news(self._members.beliefs())
        if asked.news.tables_version != everything.tables_version:
            everything.tables, everything.users = self._core.tables.everything()
        answer = PushPulled(asked.number, everything)
        if asked.news.topology_epoch < everything.topology_epoch:
            newer = self._core.topology_sync.topology_since(asked.news.topology_epoch, member)
            if isinstance(newer, TopologyTold):
                answer.document = newer.document
            else:
                answer.change = newer
        return answer

    def on_pulled(self, member: int, answer: PushPulled) -> Message | None:
        """Merge the answer to a push-pull, and send the member what it lacks.

        Returns what there is to ask on the same connection, if anything.
        """
        core = self._core
        following = core.topology_sync
        self._learn_all(member, answer.news)
        core.tables.on_told(member)
        if answer.document:
            following.learn_topology(answer.document)
        if answer.news.topology_epoch < following.newest.epoch:
            core.env.send(member, following.topology_since(answer.news.topology_epoch, member))
        if answer.news.tables_version != core.tables.version:
            core.tables.send_all(member)
        return following.learn_change(answer.change) if answer.change else None

    def _learn_all(self, member: int, news: News) -> None:
        if news.own.member == member:
            self.learn(news.own)
        for belief in news.beliefs:
            self._learn(belief, old=True)
        self._learn_versions(member, news)


def _is_sound(belief: Belief) -> bool:
    """Return whether a belief is well-formed. Others are neither merged nor passed on."""
    return (
        0 <= belief.incarnation <= INCARNATION_MAX
        and len(belief.store_id) <= ID_BYTES_MAX
        and len(belief.nonce) <= ID_BYTES_MAX
        and 0 <= belief.by < 1 << MEMBER_BITS
    )
