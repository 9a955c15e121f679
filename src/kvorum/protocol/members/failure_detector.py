"""The failure detector, which finds failed members at a constant load per node.

It implements SWIM (Das et al. 2002). In each round, a node probes the next member in a shuffled
list, so every member is probed within a bounded time. If no ack arrives within the probe timeout,
the node asks some other members, the *helpers*, to probe the target too. If none of them reaches
the target by the end of the round, the target is *suspected*, and gossip spreads the suspicion. A
suspect that does not refute it in time is declared *dead*.

Lifeguard (Dadgar et al. 2018) prevents a slow node from blaming healthy ones:

- *Local health*: a node that misses acks, misses nacks from its helpers, or has to refute a
  suspicion is probably slow itself. It therefore probes less often and waits longer.
- *Suspicion timeouts* start long and shrink with each independent confirmation. The shortest
  timeout grows with the logarithm of the cluster size, like the time that a refutation needs
  to spread.
- *Buddy system*: the next probe of a suspect tells it that it is suspected.

kvorum adds two rules. A round during which this node was paused suspects no member. A node that
hears from no other member at all declares no member dead, because it is more likely to be isolated
itself. Members that are dead or have left are still probed outside the rounds, so that their return
is noticed.

In a large cluster, a node probes only its neighbors (``model/cluster/peer_selection.py``). Each
member is probed by as many neighbors as it probes, so it is probed as often as in a small cluster.
"""

from functools import partial
from typing import Final, NamedTuple

from kvorum.model.cluster.member_status import (
    MemberState,
    MemberStatus,
    accusation,
    make_refutation,
)
from kvorum.protocol.core import Core
from kvorum.protocol.members.gossip import Gossip
from kvorum.protocol.timers import Timer
from kvorum.wire.messages.gossip import Probe, ProbeAck, ProbeNack, ProbeRelayed, ProbeRequest

# The worst value of the local health score, which rises when this node itself seems slow. Probe
# timeouts are multiplied by 1 + the score.
HEALTH_MAX: Final = 8
# A suspected member is declared dead sooner if other members suspect it too. The timeout reaches
# its minimum after this many confirmations.
CONFIRMATIONS: Final = 3
# Entry c says how far the suspicion timeout has moved from its maximum toward its minimum after c
# confirmations, in thousandths. The formula is log(c + 1) / log(CONFIRMATIONS + 1).
SHRINK_PERMILLE: Final = (0, 500, 792, 1000)
# A member that probes a target for another node reports failure (a nack) after 80% of the probe
# timeout. The value is in thousandths.
NACK_PERMILLE: Final = 800
# The members that are asked to probe a target indirectly (helpers) are picked at random. Some picks
# are unsuitable, so this many are tried for each helper that is needed.
TRIES_PER_HELPER: Final = 4
# Maximum number of concurrent indirect probes on behalf of other members.
INDIRECT_PROBES_MAX: Final = 1024
# An indirect probe is forgotten after this time, or after the probe timeout if that is longer.
INDIRECT_PROBE_TIMEOUT_US: Final = 5_000_000


class ProbeRound:
    """The probe of one member. Its outcome is evaluated when the next round begins."""

    def __init__(self, current: MemberStatus, number: int, now: int) -> None:
        self.target = current.member
        self.incarnation = current.incarnation
        self.number = number
        self.began = now
        self.answered = False
        # The number of other members (helpers) that were asked to probe the target for this node.
        self.helpers = 0
        # The number of helpers that have reported that they could not reach the target.
        self.nacks = 0


class IndirectProbe(NamedTuple):
    """A pending probe that this node makes on behalf of another member."""

    requester: int
    target: int
    number: int  # The requesting member's probe number.


class Suspicion:
    """Tracks a member that is suspected of having failed, until it responds or is declared dead."""

    def __init__(self, status: MemberStatus, now: int, mine: bool, timer: Timer) -> None:
        self.began = now
        self.timer = timer
        # Whether a probe by this node raised the suspicion.
        self.is_local = mine
        # The members that suspect this member, beginning with the one that raised the suspicion.
        self.confirmed_by: dict[int, None] = {status.by: None}


class FailureDetector:
    """Probes other members, and responds to their probes."""

    def __init__(self, core: Core, gossip: Gossip) -> None:
        self._core = core
        self._members = core.members
        self._gossip = gossip
        self._interval_us = core.config.probe_interval_ms * 1000
        self._timeout_us = core.config.probe_timeout_ms * 1000
        # Lifeguard's local health score. 0 is healthy, and higher values lengthen this node's
        # timeouts.
        self.health = 0
        # The time at which a message last arrived from any other machine.
        self._heard_at = core.env.now
        self._last_number = 0
        self._order: list[int] = []
        # Index of the next target in ``_order``, which is shuffled again after each pass.
        self._next = 0
        # Members whose connections have closed, and that are therefore probed before the others.
        self._urgent: dict[int, None] = {}
        self._urgent_last = False
        self._round: ProbeRound | None = None
        self._probe_timer = Timer(core.timers, self._probe_indirectly)
        # The probes that this node is making on behalf of other members, by this node's probe
        # number.
        self._indirect_probes: dict[int, IndirectProbe] = {}
        self._suspicions: dict[int, Suspicion] = {}
        self._due = core.env.now + core.env.random.randrange(self._interval_us)
        core.timers.at(self._due, self._on_round)
        self.on_topology()

    def on_topology(self) -> None:
        """Adapt to a change in the set of members."""
        on_demand = self._core.env.on_demand
        self._order = [
            status.member for status in self._members.statuses() if status.member not in on_demand
        ]
        self._next = len(self._order)
        self._urgent = {member: None for member in self._urgent if member in self._order}
        for member in [
            suspect for suspect in self._suspicions if self._members.of(suspect) is None
        ]:
            self._suspicions.pop(member).timer.stop()
        if self._round is not None and self._round.target not in self._order:
            self._round = None

    # Rounds.

    def _on_round(self) -> None:
        """Evaluate the last round, and begin the next one."""
        now = self._core.env.now
        was_paused = now - self._due > self._interval_us
        if was_paused:
            self._worsen_health(1)
        if self._round is not None and not was_paused:
            self._evaluate_round(self._round)
        self._round = None
        self._probe_timer.stop()
        target = self._next_target()
        if target:
            self._probe(target)
        self._probe_gone()
        self._due = now + self._interval_us * (1 + self.health)
        self._core.timers.at(self._due, self._on_round)

    def _next_target(self) -> int:
        """Return the next member to probe, or 0 if all are dead or have left."""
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
        number = self._next_number()
        current = self._members.of(target)
        assert current is not None
        self._round = ProbeRound(current, number, env.now)
        env.counters.probes += 1
        if env.send(target, Probe(number, env.now, self._gossip.news_for(target))):
            # Allow extra time if the target is in another region, because the network latency alone
            # can be as long as the probe timeout.
            latency = env.links[target].latency.mean if self._core.ring.is_remote(target) else 0
            self._probe_timer.start(latency + self._timeout_us * (1 + self.health))
        else:
            self._probe_indirectly()

    def _probe_gone(self) -> None:
        """Probe the next member that is dead or has left, provided that it is connected."""
        gone = self._members.gone
        if gone:
            member = next(iter(gone))
            del gone[member]
            gone[member] = None
            self.probe_now(member)

    def probe_now(self, member: int) -> bool:
        """Probe a member immediately, in addition to the periodic probes.

        If the member is considered down, the probe informs the member of that. Returns False if
        there is no connection.
        """
        news = self._gossip.news_for(member)
        return self._core.env.send(member, Probe(self._next_number(), self._core.env.now, news))

    def probe_soon(self, member: int) -> None:
        """Probe a member in one of the next rounds, because its connection has closed."""
        known = member not in self._core.env.on_demand and self._members.of(member) is not None
        if known and member not in self._members.gone:
            self._urgent[member] = None

    def _next_number(self) -> int:
        self._last_number += 1
        return self._last_number

    def _probe_indirectly(self) -> None:
        """If the target has not responded, probe it again and ask other members to probe it too."""
        env, round_ = self._core.env, self._round
        if round_ is None or round_.answered:
            return
        news = self._gossip.news_for(round_.target)
        env.send(round_.target, Probe(round_.number, env.now, news))
        wanted = self._core.config.indirect_probes
        tried: dict[int, None] = {round_.target: None}
        for _ in range(TRIES_PER_HELPER * wanted):
            if round_.helpers >= wanted:
                break
            helper = self._order[env.random.randrange(len(self._order))]
            if helper in tried:
                continue
            tried[helper] = None
            current = self._members.of(helper)
            if current is None or current.state != MemberState.ALIVE:
                continue
            news = self._gossip.news_for(helper)
            if env.send(helper, ProbeRequest(round_.number, round_.target, news)):
                round_.helpers += 1
        env.counters.indirect_probes += round_.helpers

    def _evaluate_round(self, round_: ProbeRound) -> None:
        """Suspect the probed member, unless it has responded to the probe, a read or a write."""
        target = round_.target
        link = self._core.env.links.get(target)
        if round_.answered or (link is not None and link.last_response_at > round_.began):
            self.health = max(0, self.health - 1)
            return
        if round_.helpers:
            self._worsen_health(round_.helpers - round_.nacks)
        else:
            self._worsen_health(1)
        self._core.env.counters.probes_failed += 1
        current = self._members.of(target)
        assert current is not None
        if current.state < MemberState.DEAD and current.incarnation == round_.incarnation:
            # Suspect the member only if its incarnation number is unchanged. A higher number means
            # that the member has announced that it is alive since this probe began.
            self._gossip.learn(accusation(current, MemberState.SUSPECT, self._core.me))

    def _worsen_health(self, by: int) -> None:
        """Worsen the local health score, after signs that this node is slow."""
        self.health = min(self.health + by, HEALTH_MAX)

    # Messages.

    def on_message(self, member: int, nonce: bytes) -> None:
        """Record that a member is alive, because a message has arrived from it."""
        if self._core.ring.machines.are_apart(member, self._core.me):
            self._heard_at = self._core.env.now
        if self._round is not None and self._round.target == member:
            self._round.answered = True
            self._probe_timer.stop()
        self._core.handshakes.on_heard(member, nonce)

    def on_probe(self, member: int, probe: Probe) -> ProbeAck:
        """Return the ack for a probe."""
        news = self._gossip.news_for(member)
        wall, confirmed_wall = self._core.env.system_wall, self._core.peer_clocks.confirmed_wall
        return ProbeAck(probe.number, probe.sent_at, wall, news, confirmed_wall)

    def on_ack(self, member: int, ack: ProbeAck) -> None:
        """Handle an ack, and relay it if the probe was made on behalf of another member."""
        self._core.peer_clocks.on_response(member, ack.echo, ack.wall, ack.confirmed_wall)
        relay = self._indirect_probes.get(ack.number)
        if relay is not None and relay.target == member:
            del self._indirect_probes[ack.number]
            news = self._gossip.news_for(relay.requester)
            self._core.env.send(relay.requester, ProbeRelayed(relay.number, news))

    def on_request(self, member: int, request: ProbeRequest) -> ProbeNack | None:
        """Probe a target on behalf of ``member``. Returns a nack if the target cannot be probed."""
        if (
            self._members.of(request.target) is None
            or len(self._indirect_probes) >= INDIRECT_PROBES_MAX
        ):
            return ProbeNack(request.number)
        env = self._core.env
        number = self._next_number()
        news = self._gossip.news_for(request.target)
        if not env.send(request.target, Probe(number, env.now, news)):
            return ProbeNack(request.number)
        self._indirect_probes[number] = IndirectProbe(member, request.target, request.number)
        timers = self._core.timers
        timers.at(
            env.now + self._timeout_us * NACK_PERMILLE // 1000, partial(self._send_nack, number)
        )
        # Remember the probe even after failure has been reported to the requesting member, so that
        # a late ack is still relayed.
        timeout = max(INDIRECT_PROBE_TIMEOUT_US, self._timeout_us)
        timers.at(env.now + timeout, partial(self._forget, number))
        return None

    def _send_nack(self, number: int) -> None:
        """Send a nack to the requesting member if the target has not responded yet."""
        relay = self._indirect_probes.get(number)
        if relay is not None:
            self._core.env.send(relay.requester, ProbeNack(relay.number))

    def _forget(self, number: int) -> None:
        self._indirect_probes.pop(number, None)

    def on_relayed(self, relayed: ProbeRelayed) -> None:
        """Record that another member has reached the target on this node's behalf."""
        round_ = self._round
        if round_ is not None and round_.number == relayed.number:
            round_.answered = True

    def on_nack(self, nack: ProbeNack) -> None:
        """Record that a member that probed the target on this node's behalf got no response."""
        round_ = self._round
        if round_ is not None and round_.number == nack.number and round_.nacks < round_.helpers:
            round_.nacks += 1

    # Suspicions.

    def on_status(self, current: MemberStatus, status: MemberStatus) -> None:
        """Start or end a suspicion after a member's known state has changed."""
        member = status.member
        suspicion = self._suspicions.pop(member, None)
        if suspicion is not None:
            suspicion.timer.stop()
            if suspicion.is_local and status.state == MemberState.ALIVE:
                self._core.env.counters.false_suspicions += 1
        if status.state == MemberState.SUSPECT:
            mine = status.by == self._core.me
            if mine:
                self._core.env.counters.suspicions += 1
            timer = Timer(self._core.timers, partial(self._on_suspicion_due, member))
            timer.start(self.suspicion_timeout(0))
            self._suspicions[member] = Suspicion(status, self._core.env.now, mine, timer)
        if status.state != current.state:
            self._report(current, status)

    def _report(self, current: MemberStatus, status: MemberStatus) -> None:
        event = f"member_{status.state.name.lower()}"
        self._core.env.report(
            event,
            member=status.member,
            incarnation=status.incarnation,
            by=status.by,
            was=current.state.name.lower(),
        )

    def on_confirmation(self, status: MemberStatus) -> bool:
        """Count another member's confirmation of a suspicion. Return False if it is ignored."""
        suspicion = self._suspicions.get(status.member)
        if suspicion is None or status.by in suspicion.confirmed_by or not status.by:
            return False
        if len(suspicion.confirmed_by) > self._confirmations_wanted:
            return False
        suspicion.confirmed_by[status.by] = None
        confirmations = len(suspicion.confirmed_by) - 1
        suspicion.timer.start_at(suspicion.began + self.suspicion_timeout(confirmations))
        return True

    @property
    def _confirmations_wanted(self) -> int:
        """The number of confirmations that reduce a suspicion's timeout to its minimum.

        The result is 0 if the cluster has too few members to provide them.
        """
        return CONFIRMATIONS if len(self._members) - 1 >= CONFIRMATIONS else 0

    def suspicion_timeout(self, confirmations: int) -> int:
        """Return how long a suspect has to refute the suspicion, in microseconds."""
        config = self._core.config
        count = len(self._members) + 1
        # Compute log10 of the cluster size, in tenths and without floats: each binary digit adds
        # about 0.3. The result is at least 10 tenths.
        tenths = max(10, 3 * count.bit_length())
        shortest = self._interval_us * config.suspicion_factor * tenths // 10
        if not self._confirmations_wanted:
            return shortest
        span = shortest * (config.suspicion_max_factor - 1)
        return shortest + span * (1000 - SHRINK_PERMILLE[confirmations]) // 1000

    def _on_suspicion_due(self, member: int) -> None:
        """Declare a suspect dead if it has not refuted the suspicion in time."""
        suspicion = self._suspicions[member]
        if self._heard_at <= suspicion.began and self._core.ring.machines.total > 2:
            # Extend the deadline and do not declare the member dead. No other machine has been
            # heard from since the suspicion began, so this machine is probably the one that is cut
            # off.
            suspicion.timer.start(self.suspicion_timeout(CONFIRMATIONS))
            return
        current = self._members.of(member)
        assert current is not None
        self._core.env.counters.deaths_declared += 1
        self._gossip.learn(accusation(current, MemberState.DEAD, self._core.me))

    def on_own_status(self, heard: MemberStatus) -> None:
        """Refute a wrong rumor about this node's state by increasing its incarnation number."""
        own = self._gossip.own
        refutation = make_refutation(own, heard)
        if refutation is None:
            return
        if heard.state != MemberState.ALIVE:
            self._core.env.counters.refutations += 1
            self._worsen_health(1)
        self._gossip.own = refutation
