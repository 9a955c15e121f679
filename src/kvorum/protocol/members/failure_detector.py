"""The failure detector: finds failed members, at a constant load for each node.

It is SWIM (Das et al. 2002). In each round a node probes one member, the next of a shuffled list,
so every member is probed within a bounded time. If no ack comes within the probe timeout, some
other members are asked to probe it, too. If none of them reaches it by the end of the round, the
member is *suspected*, and gossip spreads that. A suspect that does not refute in time is declared
*dead*.

Lifeguard (Dadgar et al. 2018) keeps a slow node from blaming others:

- *Local health*: a node that misses acks, or nacks from its helpers, or has to refute a suspicion
  is probably slow itself. It probes less often and waits longer.
- *Suspicion timeouts* start long and shrink with each independent confirmation. The shortest
  timeout grows with the logarithm of the cluster's size, as the time for a refutation to spread
  does.
- *Buddy system*: the next probe of a suspect tells it that it is suspected.

Two rules are kvorum's own. A round that this node has slept through judges nobody. A node that
hears from no other member at all declares nobody dead, since it is more likely cut off itself.

Members that are dead or have left are still probed, apart from the rounds, so that their return is
noticed.

In a large cluster a node probes its neighbours alone (``model/cluster/peer_selection.py``). Each member has as
many of them as it probes itself, so all are probed as often as in a small cluster.
"""

from functools import partial
from typing import Final, NamedTuple

from kvorum.model.cluster.member_status import Belief, State, doubted, refuted
from kvorum.protocol.core import Core
from kvorum.protocol.members.gossip import Gossip
from kvorum.wire.messages.gossip import Probe, ProbeAck, ProbeNack, ProbeRelayed, ProbeRequest

HEALTH_MAX: Final = 8  # timeouts are multiplied by 1 + health
CONFIRMATIONS: Final = 3  # independent suspicions that give the shortest timeout
SHRINK_PERMILLE: Final = (0, 500, 792, 1000)  # log(c + 1) / log(CONFIRMATIONS + 1)
NACK_PERMILLE: Final = 800  # of the probe timeout, after which a helper sends a nack
TRIES_PER_HELPER: Final = 4  # random draws, since some hit members that cannot help
RELAYS_MAX: Final = 1024  # probes for other members under way at a time
RELAY_PATIENCE: Final = 5_000_000  # or the probe timeout; then such a probe is forgotten


class Round:
    """One round: the probe of one member, judged when the next round begins."""

    __slots__ = ("answered", "asked", "began", "incarnation", "nacks", "number", "target")

    def __init__(self, held: Belief, number: int, now: int) -> None:
        self.target = held.member
        self.incarnation = held.incarnation
        self.number = number
        self.began = now
        self.answered = False
        self.asked = 0  # number of helpers
        self.nacks = 0  # helpers that answered but have not reached the target either


class Relay(NamedTuple):
    """A probe that this node makes for another member, until it is answered or forgotten."""

    asker: int
    target: int
    number: int  # the asker's


class Suspicion:
    """The suspicion of one member, until it refutes or is declared dead."""

    __slots__ = ("began", "confirmed_by", "deadline", "member", "mine")

    def __init__(self, belief: Belief, now: int, mine: bool) -> None:
        self.member = belief.member
        self.began = now
        self.deadline = 0
        self.mine = mine  # it began with a probe of this node
        self.confirmed_by: dict[int, None] = {belief.by: None}  # the first one raised it


class FailureDetector:
    """This node's failure detector; it also answers the probes of others."""

    __slots__ = (
        "_core", "_due", "_gossip", "_heard_at", "_interval", "_last_number", "_members", "_next",
        "_order", "_relays", "_round", "_suspicions", "_timeout", "_urgent", "_urgent_last",
        "health",
    )  # fmt: skip

    def __init__(self, core: Core, gossip: Gossip) -> None:
        self._core = core
        self._members = core.members
        self._gossip = gossip
        self._interval = core.config.probe_interval_ms * 1000
        self._timeout = core.config.probe_timeout_ms * 1000
        self.health = 0  # 0 is healthy; a higher value lengthens this node's timeouts
        self._heard_at = core.env.now  # when any member was last heard from
        self._last_number = 0
        self._order: list[int] = []
        self._next = 0  # place in it; at its end the members are shuffled
        self._urgent: dict[int, None] = {}  # to be probed first: their connections have ended
        self._urgent_last = False
        self._round: Round | None = None
        self._relays: dict[int, Relay] = {}  # by the number of this node's probe
        self._suspicions: dict[int, Suspicion] = {}
        self._due = core.env.now + core.env.random.randrange(self._interval)
        core.timers.at(self._due, self._on_round)
        self.on_topology()

    def on_topology(self) -> None:
        """Adapt to other members than before."""
        on_call = self._core.env.on_demand
        self._order = [
            each.member for each in self._members.beliefs() if each.member not in on_call
        ]
        self._next = len(self._order)
        self._urgent = {each: None for each in self._urgent if each in self._order}
        for member in [each for each in self._suspicions if self._members.of(each) is None]:
            del self._suspicions[member]
        if self._round is not None and self._round.target not in self._order:
            self._round = None

    # Rounds.

    def _on_round(self) -> None:
        """Judge the last round, and begin the next one."""
        now = self._core.env.now
        slept = now - self._due > self._interval
        if slept:
            self._worsen(1)
        if self._round is not None and not slept:
            self._judge(self._round)
        self._round = None
        target = self._next_target()
        if target:
            self._probe(target)
        self._probe_gone()
        self._due = now + self._interval * (1 + self.health)
        self._core.timers.at(self._due, self._on_round)

    def _next_target(self) -> int:
        """Return the next member to probe; 0 if all are dead or have left."""
        if self._urgent and not self._urgent_last:
            self._urgent_last = True
            member = next(iter(self._urgent))
            del self._urgent[member]
            if member not in self._members.gone:
                return member
        self._urgent_last = False
        for _ in range(len(self._order)):
            if self._next >= len(self._order):
                self._core.env.random.shuffle(self._order)
                self._next = 0
            member = self._order[self._next]
            self._next += 1
            if member not in self._members.gone:
                return member
        return 0

    def _probe(self, target: int) -> None:
        """Begin a round by probing ``target``."""
        env = self._core.env
        number = self._number()
        held = self._members.of(target)
        assert held is not None
        self._round = Round(held, number, env.now)
        env.counters.probes += 1
        if env.send(target, Probe(number, env.now, self._gossip.news_for(target))):
            # To another region the way alone may take as long as others are given to answer.
            way = env.links[target].latency.mean if self._core.ring.is_far(target) else 0
            self._core.timers.at(
                env.now + way + self._timeout * (1 + self.health),
                partial(self.ask_others, self._round),
            )
        else:
            self.ask_others(self._round)

    def _probe_gone(self) -> None:
        """Probe the next member that is dead or has left, if there is a connection to it."""
        gone = self._members.gone
        if gone:
            member = next(iter(gone))
            del gone[member]
            gone[member] = None
            self.greet(member)

    def greet(self, member: int) -> bool:
        """Probe a member outside the rounds; the probe also tells it what is believed of it.

        Returns False if there is no connection.
        """
        news = self._gossip.news_for(member)
        return self._core.env.send(member, Probe(self._number(), self._core.env.now, news))

    def probe_soon(self, member: int) -> None:
        """Probe a member in one of the next rounds, because its connection has ended."""
        known = member not in self._core.env.on_demand and self._members.of(member) is not None
        if known and member not in self._members.gone:
            self._urgent[member] = None

    def _number(self) -> int:
        self._last_number += 1
        return self._last_number

    def ask_others(self, round_: Round) -> None:
        """Probe the target again, and ask helpers to do so: it has not answered in time."""
        if round_.answered or round_ is not self._round:
            return
        env = self._core.env
        news = self._gossip.news_for(round_.target)
        env.send(round_.target, Probe(round_.number, env.now, news))
        wanted = self._core.config.indirect_probes
        tried: dict[int, None] = {round_.target: None}
        for _ in range(TRIES_PER_HELPER * wanted):
            if round_.asked >= wanted:
                break
            helper = self._order[env.random.randrange(len(self._order))]
            if helper in tried:
                continue
            tried[helper] = None
            held = self._members.of(helper)
            if held is None or held.state != State.ALIVE:
                continue
            news = self._gossip.news_for(helper)
            if env.send(helper, ProbeRequest(round_.number, round_.target, news)):
                round_.asked += 1
        env.counters.indirect_probes += round_.asked

    def _judge(self, round_: Round) -> None:
        """Suspect the target of a finished round if neither probe nor link has heard from it."""
        target = round_.target
        link = self._core.env.links.get(target)
        if round_.answered or (link is not None and link.heard_at > round_.began):
            self.health = max(0, self.health - 1)
            return
        if round_.asked:
            self._worsen(round_.asked - round_.nacks)
        else:
            self._worsen(1)
        self._core.env.counters.probes_failed += 1
        held = self._members.of(target)
        assert held is not None
        if held.state < State.DEAD and held.incarnation == round_.incarnation:
            # A higher incarnation would show that it has refuted since the round began.
            self._gossip.learn(doubted(held, State.SUSPECT, self._core.me))

    def _worsen(self, by: int) -> None:
        """Note signs that this node is slow."""
        self.health = min(self.health + by, HEALTH_MAX)

    # Messages.

    def on_message(self, member: int, nonce: bytes) -> None:
        """Note that a member is alive: a message has come from it."""
        self._heard_at = self._core.env.now
        if self._round is not None and self._round.target == member:
            self._round.answered = True
        self._core.handshakes.on_heard(member, nonce)

    def on_probe(self, member: int, probe: Probe) -> ProbeAck:
        """Return the ack for a probe."""
        news = self._gossip.news_for(member)
        return ProbeAck(probe.number, probe.sent_at, self._core.env.wall, news)

    def on_ack(self, member: int, ack: ProbeAck) -> None:
        """Take an ack, and pass it on if the probe was made for another member."""
        self._core.clocks.on_response(member, ack.echo, ack.wall)
        relay = self._relays.get(ack.number)
        if relay is not None and relay.target == member:
            del self._relays[ack.number]
            news = self._gossip.news_for(relay.asker)
            self._core.env.send(relay.asker, ProbeRelayed(relay.number, news))

    def on_request(self, member: int, request: ProbeRequest) -> ProbeNack | None:
        """Probe a member for another one; return a nack if that is impossible."""
        if self._members.of(request.target) is None or len(self._relays) >= RELAYS_MAX:
            return ProbeNack(request.number)
        env = self._core.env
        number = self._number()
        news = self._gossip.news_for(request.target)
        if not env.send(request.target, Probe(number, env.now, news)):
            return ProbeNack(request.number)
        self._relays[number] = Relay(member, request.target, request.number)
        timers = self._core.timers
        timers.at(env.now + self._timeout * NACK_PERMILLE // 1000, partial(self._send_nack, number))
        # Until then a late ack is still passed on.
        patience = max(RELAY_PATIENCE, self._timeout)
        timers.at(env.now + patience, partial(self._forget, number))
        return None

    def _send_nack(self, number: int) -> None:
        """Tell the member that asked for a probe if the target has not answered yet."""
        relay = self._relays.get(number)
        if relay is not None:
            self._core.env.send(relay.asker, ProbeNack(relay.number))

    def _forget(self, number: int) -> None:
        self._relays.pop(number, None)

    def on_relayed(self, relayed: ProbeRelayed) -> None:
        """Note that a helper has reached the target."""
        round_ = self._round
        if round_ is not None and round_.number == relayed.number:
            round_.answered = True

    def on_nack(self, nack: ProbeNack) -> None:
        """Note that a helper has answered, but has not reached the target."""
        round_ = self._round
        if round_ is not None and round_.number == nack.number and round_.nacks < round_.asked:
            round_.nacks += 1

    # Suspicions.

    def on_belief(self, held: Belief, belief: Belief) -> None:
        member = belief.member
        suspicion = self._suspicions.pop(member, None)
        if suspicion is not None and suspicion.mine and belief.state == State.ALIVE:
            self._core.env.counters.false_suspicions += 1
        if belief.state == State.SUSPECT:
            mine = belief.by == self._core.me
            if mine:
                self._core.env.counters.suspicions += 1
            suspicion = self._suspicions[member] = Suspicion(belief, self._core.env.now, mine)
            self._arm(suspicion)
        if belief.state != held.state:
            self._report(held, belief)

    def _report(self, held: Belief, belief: Belief) -> None:
        event = f"member_{belief.state.name.lower()}"
        self._core.env.report(
            event,
            member=belief.member,
            incarnation=belief.incarnation,
            by=belief.by,
            was=held.state.name.lower(),
        )

    def on_same(self, belief: Belief) -> bool:
        suspicion = self._suspicions.get(belief.member)
        if suspicion is None or belief.by in suspicion.confirmed_by or not belief.by:
            return False
        if len(suspicion.confirmed_by) > self._confirmations_wanted:
            return False
        suspicion.confirmed_by[belief.by] = None
        self._arm(suspicion)
        return True

    @property
    def _confirmations_wanted(self) -> int:
        """Confirmations for the shortest timeout; 0 in clusters too small to have them."""
        return CONFIRMATIONS if len(self._members) - 1 >= CONFIRMATIONS else 0

    def suspicion_timeout(self, confirmations: int) -> int:
        """Return how long a suspect has to refute, in microseconds."""
        config = self._core.config
        count = len(self._members) + 1
        # log10 of the cluster's size in tenths, estimated by 3 for each binary digit; at least 1.
        tenths = max(10, 3 * count.bit_length())
        least = self._interval * config.suspicion_factor * tenths // 10
        if not self._confirmations_wanted:
            return least
        span = least * (config.suspicion_max_factor - 1)
        return least + span * (1000 - SHRINK_PERMILLE[confirmations]) // 1000

    def _arm(self, suspicion: Suspicion) -> None:
        """Set the deadline by the number of confirmations."""
        confirmations = len(suspicion.confirmed_by) - 1
        suspicion.deadline = suspicion.began + self.suspicion_timeout(confirmations)
        self._core.timers.at(suspicion.deadline, partial(self._on_suspicion_due, suspicion))

    def _on_suspicion_due(self, suspicion: Suspicion) -> None:
        """Declare a suspect dead that has not refuted in time."""
        now = self._core.env.now
        if self._suspicions.get(suspicion.member) is not suspicion or now < suspicion.deadline:
            return  # It is settled, or this timer is outdated.
        if self._heard_at <= suspicion.began and len(self._members) > 1:
            # No member has been heard from since: this node is probably cut off.
            suspicion.deadline = now + self.suspicion_timeout(CONFIRMATIONS)
            self._core.timers.at(suspicion.deadline, partial(self._on_suspicion_due, suspicion))
            return
        held = self._members.of(suspicion.member)
        assert held is not None
        self._core.env.counters.deaths_declared += 1
        self._gossip.learn(doubted(held, State.DEAD, self._core.me))

    def on_own(self, heard: Belief) -> None:
        """Refute a wrong belief about this node, by a higher incarnation."""
        own = self._gossip.own
        answer = refuted(own, heard)
        if answer is None:
            return
        if heard.state != State.ALIVE:
            self._core.env.counters.refutations += 1
            self._worsen(1)
        self._gossip.own = answer
