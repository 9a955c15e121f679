"""Moves partitions to the members that should have them, and decides changes of the members.

While anything moves, every member tells the planner once a second how far it is (``Word``). The
planner is the lowest voter that is believed alive. It makes the next topology from the present one
and from what members have said (``next_topology.py``), and proposes it to the voters. All state is in the
topology, so another member can take over at any moment.

A node that a client has asked to let a member in, or to let one go, proposes that itself, and tries
again if another topology was decided first.
"""

from collections.abc import Collection
from functools import partial
from typing import Any, Final, NamedTuple

from kvorum.errors import BadRequest, QuorumNotMet, Refused
from kvorum.features.rebalancing.member_changes import (
    Change,
    Edit,
    Join,
    NewHome,
    Recovery,
    check_copies,
    check_removal,
)
from kvorum.features.rebalancing.next_topology import Planner
from kvorum.features.rebalancing.paxos import Decree
from kvorum.features.rebalancing.primary_region_change import is_changing
from kvorum.features.rebalancing.progress_reporter import Reporter
from kvorum.features.rebalancing.topology_file_reload import EditedFile
from kvorum.model.cluster.regions import region_from_text
from kvorum.model.cluster.topology import TOPOLOGY_FORMAT, Member, Topology, Word, encode_topology
from kvorum.model.cluster.topology_history import with_note
from kvorum.model.keyspace import KEY_TOPOLOGY
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientPort
from kvorum.protocol.replicas.partition_state import ReplicaRole, is_agreed
from kvorum.protocol.tables.table_service import CONFIRM_PATIENCE
from kvorum.wire.messages.membership_changes import (
    JoinQuery,
    MemberChange,
    RecoverQuery,
    WordQuery,
    WordTold,
)

PACE: Final = 500_000  # between two words of a member, and two steps of the planner
LOOK_AFTER_DEAD: Final = 5_000_000  # between two looks at who has to be replaced
VOTE_NEEDED: Final = (
    "the nodes of this cluster have never all been running at once, and until then all voters must "
    "be for a change. For a new address stop all nodes, change it in every copy of the topology "
    "file, and start them"
)
EDIT_PATIENCE: Final = 8_000_000  # for a change; clients wait for 10 s
REQUEST_AGE: Final = 60_000_000  # that a client may go on repeating one
ROLL_CALL: Final = 500_000  # for voters to say that they are there, before a recovery
REMOVED: Final = (
    "this node left or was removed from the cluster while it was down or unreachable. To use this "
    "machine again, join under a new name and with an empty data directory"
)


class _Made(NamedTuple):
    """A change that is decided, and whose client is answered when others know of it."""

    edit: Edit[Any]
    answer: bytes
    epoch: int  # of the topology that has it
    until: int  # when the client is answered in any case
    others: list[int]  # members in reach


class Planning:
    """One node's part in moves and changes of the members."""

    __slots__ = (
        "_core", "_edits", "_made", "_planner", "_random", "_recoveries",
        "_replace_after", "_reporter", "_wakes_at", "decree", "edited_file", "stored", "words",
    )  # fmt: skip

    def __init__(self, core: Core, decree: Decree, edited_file: EditedFile) -> None:
        self._core = core
        self.decree = decree
        self.edited_file = edited_file
        self._random = core.env.random_of("moves")
        self._reporter = Reporter(core, self)
        self.words: dict[int, Word] = {}  # the latest of each member, if this node may plan
        self._planner = Planner(core, self)
        self._edits: list[Edit[Any]] = []  # that clients wait for
        self._made: list[_Made] = []  # those of them that are decided
        self._recoveries: list[Recovery] = []  # the same, while voters are asked who is there
        self._replace_after = core.config.replace_after_s * 1_000_000
        self._wakes_at = -1
        self.stored = core.ring.epoch  # the newest topology on this node's disk
        self.wake()

    # When there is something to do.

    def wake(self, pause: int = PACE) -> None:
        """Look at what there is to do, after a pause."""
        at = self._core.env.now + pause
        if self._wakes_at < 0 or at < self._wakes_at - PACE:
            # Members that propose at the same time would go on to do so.
            self._wakes_at = at - self._random.randrange(PACE // 4)
            self._core.timers.at(self._wakes_at, self.on_timer)

    def look_after_dead(self) -> None:
        """Look some time whether anybody has to be replaced, if anybody is away."""
        if self._core.members.gone:
            self.wake(min(LOOK_AFTER_DEAD, self._replace_after or LOOK_AFTER_DEAD))

    def on_topology(self, changed: list[int]) -> None:
        """Go on under another topology, which the log has by now; these entries are others."""
        core = self._core
        self._reporter.on_topology()
        self._planner.on_topology(changed)
        topology = core.ring.topology
        core.when_durable.then(partial(self._on_stored, topology.epoch))
        self._finish_edits()
        self.wake()

    def _on_stored(self, epoch: int) -> None:
        self.stored = max(self.stored, epoch)

    @property
    def is_idle(self) -> bool:
        """Whether all partitions are where they should be, and nobody has asked for anything."""
        core = self._core
        topology = core.ring.topology
        if not is_agreed(topology) and not self._replace_after:
            return not self.busy
        me = core.ring.member(core.me)
        return (
            not self.busy
            and me is not None
            and me.disk == self.decree.disk  # Until it is named there, it may not vote.
            and core.ring.is_still
            and not is_changing(topology)
            and not any(member.state for member in topology.members)
            and (self.planner != core.me or self._planner.is_done)
        )

    def on_timer(self) -> None:
        core = self._core
        if not 0 <= self._wakes_at <= core.env.now:
            return  # Another timer has come first.
        self._wakes_at = -1
        if core.ring.member(core.me) is None:
            self._say_farewell()
            return
        if self._has_left:
            core.env.leave(REMOVED)
            return
        self._reporter.speak(self.planner)
        if self.may_plan():
            self._planner.plan()
        self._try_edits()
        self._try_recoveries()
        if not self.is_idle or self.edited_file.moved:
            self.wake()
        elif self._replace_after:
            self.look_after_dead()

    @property
    def voters(self) -> tuple[int, ...]:
        """The members that decide the next topology."""
        return self.decree.voters

    @property
    def planner(self) -> int:
        """The lowest voter that is believed alive."""
        gone = self._core.members.gone
        voters = self.voters
        return next((each for each in voters if each not in gone), voters[0])

    def find_dead(self) -> tuple[int, ...]:
        """Return members that have been silent for so long that others take their place.

        A region of which nobody answers is cut off, not dead: it goes on by itself.
        """
        members = self._core.members
        if not self._replace_after or not members.gone:
            return ()
        limit = self._core.env.now - self._replace_after
        there = self._regions_in_reach(members.gone)
        in_reach = {
            each.id: None for each in self._core.ring.topology.members if each.region in there
        }
        dead = [each for each in members.gone if members.since(each) <= limit and each in in_reach]
        return tuple(sorted(dead))

    def _regions_in_reach(self, silent: Collection[int]) -> dict[str, None]:
        """Return the regions of which anybody is not ``silent``.

        In a large cluster this node's neighbours tell. Others there may have no neighbour here who
        would notice that they are silent.
        """
        on_call, members = self._core.env.on_demand, self._core.ring.topology.members
        neighbours = [each for each in members if each.id not in on_call]
        known = {each.region: None for each in neighbours}
        neighbours += [each for each in members if each.region not in known]
        return {each.region: None for each in neighbours if each.id not in silent}

    def _find_answering(self) -> dict[int, None]:
        """Return the other members that answer now, as far as this node can tell."""
        core = self._core
        env, gone = core.env, core.members.gone
        heard = {
            each: None for each, link in env.links.items() if link.connected and not link.silent
        } | env.on_demand
        silent = [each for each in core.peer_ids if each in gone or each not in heard]
        there = self._regions_in_reach(silent)
        return {
            each.id: None
            for each in core.ring.topology.members
            if each.id != core.me and each.id not in silent and each.region in there
        }

    # Words.

    def tell(self, member: int, word: Word) -> None:
        """Send a member this node's word; it may be this node itself."""
        core = self._core
        if member == core.me:
            self.words[member] = word
        elif core.peer_features.formats.get(member, TOPOLOGY_FORMAT) >= TOPOLOGY_FORMAT:
            core.env.send(member, WordTold(word))  # Older software knows no words.

    def on_word(self, member: int, told: WordTold) -> None:
        """Take a member's word."""
        self.words[member] = told.word
        self._try_recoveries()
        self.wake()

    def word(self) -> Word:
        """Return this node's word without a look at what moves, for who only asks if it is here."""
        return Word(self.stored, [], [], self.decree.disk)

    # Planning.

    def may_plan(self) -> bool:
        """Return whether this node plans, and there is any use in a proposal.

        The first topology names no disks, so all of its voters must accept the next one. It is
        decided as soon as they have met: later one of them may be dead, and has to be replaced.
        """
        if self.planner != self._core.me or self.outdated():
            return False
        if is_agreed(self._core.ring.topology):
            return True
        return self._replace_after > 0 and all(voter in self.words for voter in self.voters)

    def outdated(self, wanted: int = TOPOLOGY_FORMAT) -> str:
        """Return the names of the members whose software cannot read a topology of this format."""
        core = self._core
        formats = core.peer_features.formats
        return ", ".join(
            member.name
            for member in core.ring.topology.members
            if member.id != core.me and formats.get(member.id, wanted) < wanted
        )

    # Changes that clients ask for.

    def on_question(
        self, client: ClientPort, message: JoinQuery | MemberChange | RecoverQuery
    ) -> None:
        """Take a client's wish for a change of the members. Raises ``BadRequest``."""
        if isinstance(message, MemberChange) and self._is_vital(message.name):
            if message.action == "lose":
                check_copies(self._core.ring.topology, message)
                message = RecoverQuery(message.request, [message.name])
            elif self._is_away(message.name):
                raise BadRequest(VOTE_NEEDED)
        if isinstance(message, RecoverQuery):
            if message.regions:
                self._go_on_without(client, message)
            else:
                self._call_voters(Recovery(client, message, self._core.env.now))
            return
        now = self._core.env.now
        if isinstance(message, JoinQuery):
            self._check_join(client, message)
            self._edits.append(Join(client, message, now))
        elif message.action == "home":
            self._edits.append(NewHome(client, message, now))
        else:
            self._edits.append(Change(client, message, now))
        client.begin_request()
        self._try_edits()
        self.wake()

    def _check_join(self, client: ClientPort, message: JoinQuery) -> None:
        """Raise ``BadRequest`` if a node's software or clock does not fit.

        It asks by a client of its release.
        """
        if text := self._core.handshakes.unreadable_table(client.resolutions):
            raise BadRequest(f"{message.name} {text}")
        most = self._core.config.max_clock_skew_ms * 1000
        ahead = message.wall - self._core.env.wall
        # A request that has waited on its way seems to come from a clock that is behind.
        if message.wall and not -most - REQUEST_AGE <= ahead <= most:
            raise BadRequest(
                f"the clock of {message.name} is {abs(ahead) // 1_000_000} s "
                f"{'ahead of' if ahead > 0 else 'behind'} that of {self._core.name}, and at most "
                f"{most // 1_000_000} s are allowed: set it right, and start the node again"
            )

    def _is_vital(self, name: str) -> bool:
        """Return whether nothing can be decided without this member.

        So it is with each voter of a cluster that has never decided anything.
        """
        member = self._core.ring.topology.named(name)
        if member is None or member.id not in self.voters:
            return False
        others = dict.fromkeys(voter for voter in self.voters if voter != member.id)
        return not self.decree.are_enough(others)

    def _is_away(self, name: str) -> bool:
        member = self._core.ring.topology.named(name)
        link = self._core.env.link_to(member.id) if member is not None else None
        return link is not None and not (link.connected or link.on_call)

    def _finish_edits(self) -> None:
        """Have all clients answered whose change the topology has.

        None of them waits for a change before it: that one may need the vote of a member that
        starts only with this answer.
        """
        core = self._core
        topology = core.ring.topology
        for edit in self._edits[:]:
            if edit.is_made(topology):
                self._edits.remove(edit)
                # Their answers say which topology they have. In a large cluster neighbours do.
                near = [each for each in core.peer_ids if each not in core.env.on_demand]
                asked = [each for each in near if core.membership.probe_member(each)]
                until = core.env.now + CONFIRM_PATIENCE
                made = _Made(edit, edit.answer(topology), topology.epoch, until, asked)
                self._made.append(made)
        self.tell_made()

    def tell_made(self) -> None:
        """Answer the clients whose changes all members in reach know of, or had time to.

        Whoever asks any of them afterwards is told of the change, too.
        """
        core = self._core
        epochs = core.topology_sync.epochs
        for made in self._made[:]:
            known = all(epochs.get(member, 0) >= made.epoch for member in made.others)
            if known or core.env.now >= made.until:
                self._made.remove(made)
                made.edit.finish(made.answer)

    def _try_edits(self) -> None:
        """Propose the oldest change that is still wanted."""
        self._finish_edits()
        core = self._core
        topology = core.ring.topology
        for edit in self._edits[:]:
            try:
                self._check_edit(edit)
                successor = edit.decided(topology, core.me)
                self._check_format(successor)
            except Refused as error:
                self._edits.remove(edit)
                edit.finish(error)
                continue
            self.decree.propose(successor)
            return
        if self.edited_file.moved and not self.outdated():
            moved = self.edited_file.successor()
            if moved is not None:
                self.decree.propose(moved)

    def _check_edit(self, edit: Edit[Any]) -> None:
        """Raise ``Refused`` if a change has waited for too long, or cannot be decided."""
        topology = self._core.ring.topology
        if self._core.env.now - edit.began_at > EDIT_PATIENCE:
            names = ", ".join(
                member.name for member in topology.members if member.id in self.voters
            )
            text = (
                f"the voters {names} have not decided it in time; it may still be made. If most of "
                "their disks are lost or new: kvorum topology recover"
            )
            # A new node asks again; a person is told at once who is missing.
            raise QuorumNotMet(text) if isinstance(edit, Join) else BadRequest(text)
        if self.outdated():
            raise BadRequest(f"{self.outdated()} runs an older version of kvorum: upgrade it first")

    def _check_format(self, successor: Topology) -> None:
        """Raise ``BadRequest`` if some member cannot read what is to be proposed."""
        if older := self.outdated(successor.format):
            raise BadRequest(f"{older} runs a version that knows no regions: upgrade it first")

    def _go_on_without(self, client: ClientPort, asked: RecoverQuery) -> None:
        """Give up regions as lost: by a vote if there are enough voters, else without."""
        core = self._core
        topology = core.ring.topology
        regions = [region_from_text(region) for region in asked.regions]
        asked = RecoverQuery(asked.request, asked.without, regions)
        recovery = Recovery(client, asked, core.env.now)
        if recovery.is_made(topology):
            client.begin_request()
            self._finish_when_known(recovery, topology)
            return
        check_removal(topology, regions, core.me, self._find_answering())
        # The first topology needs all voters, and those a word from each other region.
        if core.fencing.by is None and is_agreed(topology):
            self._call_voters(recovery)
        else:
            client.begin_request()
            self._recover_now(recovery)

    def _recover_now(self, recovery: Recovery) -> None:
        """Go on under a topology that needs no votes."""
        core = self._core
        topology = core.ring.topology
        try:
            successor = recovery.made(topology, core.me)
        except BadRequest as error:
            recovery.finish(error)
            return
        # Nobody else has decided it, so it must be on this disk before anybody hears of it.
        noted = with_note(topology, successor, core.env.wall)
        core.store.put(KEY_TOPOLOGY, encode_topology(noted))
        core.when_durable.then(partial(self._on_recovered, recovery, noted))

    def _on_recovered(self, recovery: Recovery, topology: Topology) -> None:
        self._core.topology_sync.spread(topology, self._core.peer_ids)
        if recovery.wish.regions:
            self._finish_when_known(recovery, topology)
        else:
            recovery.finish(recovery.answer(topology))

    def _finish_when_known(self, recovery: Recovery, topology: Topology) -> None:
        """Answer when all who stay know the topology, or had time to; else one disk alone has it.

        They may stand still, and go on only with it.
        """
        core = self._core
        others = [member.id for member in topology.staying if member.id != core.me]
        until = core.env.now + CONFIRM_PATIENCE
        answer = recovery.answer(topology)
        self._made.append(_Made(recovery, answer, topology.epoch, until, others))
        self.tell_made()
        self.wake()

    def _call_voters(self, recovery: Recovery) -> None:
        """Ask who of the voters is there, and with which disk, before going on without them."""
        core = self._core
        recovery.client.begin_request()
        self._recoveries.append(recovery)
        for voter in self.voters:
            self.words.pop(voter, None)
            if voter == core.me:
                self.words[voter] = self.word()
            else:
                core.env.send(voter, WordQuery())
        self._try_recoveries()
        self.wake()

    def _try_recoveries(self) -> None:
        """Go on with a recovery when all voters have answered that can, or had time to."""
        gone = self._core.members.gone
        awaited = [each for each in self.voters if each not in self.words and each not in gone]
        for recovery in self._recoveries[:]:
            if not awaited or self._core.env.now - recovery.began_at >= ROLL_CALL:
                self._recoveries.remove(recovery)
                self._recover(recovery)

    def _recover(self, recovery: Recovery) -> None:
        """Go on without regions, or without most voters if a person says that they are lost."""
        topology = self._core.ring.topology
        if recovery.is_made(topology):
            self._finish_when_known(recovery, topology)
            return
        able = [
            member
            for member in topology.members
            if member.id in self.voters
            and not recovery.is_lost(member)
            and self._can_vote(member, bool(recovery.wish.regions))
        ]
        if not self.decree.are_enough({member.id: None for member in able}):
            self._recover_now(recovery)
        elif recovery.wish.regions:
            self._edits.append(recovery)
            self._try_edits()
        else:
            names = ", ".join(member.name for member in able)
            text = f"most voters are there ({names}), so there is nothing to recover"
            recovery.finish(BadRequest(text))

    def _can_vote(self, voter: Member, may_be_slow: bool) -> bool:
        """Return whether a voter that was asked for its word has the disk on which its votes are.

        ``may_be_slow`` says what is believed of one that is in reach, and has not answered yet.
        """
        word = self.words.get(voter.id)
        if word is None:
            return may_be_slow and self._core.env.reaches(voter.id)
        return voter.disk in ("", word.disk)

    @property
    def busy(self) -> bool:
        """Whether any client waits for a change."""
        return bool(self._edits or self._made or self._recoveries)

    # For people.

    def coming(self, filled: bool = False) -> list[int]:
        """Return the partitions that this node is going to own; only ``filled`` ones if asked."""
        core = self._core
        return [
            number
            for number in core.ring.unsettled()
            if core.partitions.get(number).role == ReplicaRole.PENDING
            and core.me in core.ring.next_owners(number)
            and not (filled and core.partitions.behind[number])
        ]

    def logs_coming(self) -> list[int]:
        """Return the own partitions whose logs come here, as this region becomes home."""
        core = self._core
        change = core.ring.topology.home_change
        if change is None or change.next != core.ring.region:
            return []
        return core.ring.partitions_of(core.me)

    def kept(self) -> list[int]:
        """Return the partitions that this node keeps until all owners have what it has."""
        core = self._core
        return [
            number
            for number in core.ring.unsettled()
            if core.partitions.get(number).role == ReplicaRole.DRAINING
        ]

    # The end of a membership.

    def _say_farewell(self) -> None:
        """Stop once most voters have the topology without this node on their disks.

        Until then this node may be the only one that knows it. A voter that refuses it as a former
        member knows it, too.
        """
        core = self._core
        voters = self.voters
        epoch = core.ring.epoch
        knowing = [
            voter
            for voter in voters
            if (voter in self.words and self.words[voter].epoch >= epoch)
            or voter in core.handshakes.left_behind_by
        ]
        if 2 * len(knowing) > len(voters):
            core.env.leave("it has left the cluster, which has all that it had")
            return
        for voter in voters:
            core.env.send(voter, WordQuery())
        self.wake()

    @property
    def _has_left(self) -> bool:
        """Whether a majority of the voters has rejected this node as a former member.

        Such a node must stop. Otherwise it would serve stale data to any client that still has its
        address, and retry its connections for ever. Its data directory is left as it is.
        """
        rejected_by = self._core.handshakes.left_behind_by
        return 2 * sum(voter in rejected_by for voter in self.voters) > len(self.voters)
