"""One node's membership protocol in isolation. The test supplies its input and reads its output."""

from collections.abc import Sequence
from itertools import count
from types import SimpleNamespace
from typing import Any, TypeVar

from kvorum.base.config import NodeConfig
from kvorum.model.cluster.member_status import MemberState, MemberStatus, MemberStatusTable
from kvorum.model.cluster.ring import Ring
from kvorum.model.tables import TableSettings
from kvorum.model.users import AclRegister
from kvorum.protocol.members.membership import Membership
from kvorum.protocol.peers.broadcast_queue import BroadcastQueue
from kvorum.protocol.peers.confirmation import Confirmation
from kvorum.protocol.peers.features import PeerFeatures
from kvorum.protocol.timers import Timers
from kvorum.wire.messages import Message
from kvorum.wire.messages.gossip import GossipMessage, GossipPayload, Probe, TopologyPush
from tests.support.fakes.recording import RecordingEnvironment
from tests.support.members import some_topology

M = TypeVar("M", bound=Message)
VERSION = 7
EPOCH = 3


class FakeComponents:
    """Stands in for the topology, table and handshake components, and records the calls to them."""

    def __init__(self) -> None:
        self.newest = SimpleNamespace(epoch=EPOCH)
        self.version = VERSION
        self.epochs: dict[int, int] = {}
        self.known: list[TableSettings] = []
        self.learned: list[object] = []
        self.heard: list[tuple[int, bytes]] = []

    # The topology.

    def topology_since(self, epoch: int) -> TopologyPush:
        return TopologyPush(b"epoch %d" % self.newest.epoch)

    def learn_topology(self, document: bytes) -> None:
        self.learned.append(document)

    # Tables and users.

    def everything(self) -> tuple[list[TableSettings], list[AclRegister]]:
        return self.known, []

    def learn(self, tables: Sequence[TableSettings], users: Sequence[AclRegister]) -> None:
        self.learned += [*tables, *users]

    def on_version(self, member: int, version: int) -> None:
        """Do nothing, because no test creates a table."""

    # Handshakes and clocks.

    def on_heard(self, member: int, nonce: bytes) -> None:
        self.heard.append((member, nonce))

    def own_status(self) -> MemberStatus:
        return initial_belief(1)


def initial_belief(
    member: int, incarnation: int = 1, state: MemberState = MemberState.ALIVE, by: int = 0
) -> MemberStatus:
    """Return a membership status for ``member``, with the store id and nonce of its first start."""
    return MemberStatus(
        member, state, incarnation, b"store %02d" % member, 1, b"nonce %02d" % member, by
    )


def news_of(member: int, *beliefs: MemberStatus, own: MemberStatus | None = None) -> GossipPayload:
    return GossipPayload(own or initial_belief(member), EPOCH, VERSION, list(beliefs))


class OneMember:
    """Member 1 of a cluster. The test plays the other members."""

    def __init__(self, members: int = 5, config: NodeConfig | None = None) -> None:
        self.config = config or NodeConfig()
        ids = tuple(range(1, members + 1))
        self.env = RecordingEnvironment(1, ids, self.config, count(1))
        self.timers = Timers(self.env)
        self.documents = FakeComponents()
        self.members = MemberStatusTable(ids[1:], self.env.now)
        ring = Ring(some_topology(members))
        confirmation = Confirmation(self.env, self.timers, ring, 1, has_new_disk=False)
        self.documents.epochs = confirmation.epochs
        core: Any = SimpleNamespace(
            members=self.members,
            broadcasts=BroadcastQueue(self.members, self.config.gossip_bytes_max),
            peer_features=PeerFeatures(),
            env=self.env,
            peer_ids=ids[1:],
            me=1,
            timers=self.timers,
            config=self.config,
            topology_sync=self.documents,
            tables=self.documents,
            handshakes=self.documents,
            peer_clocks=SimpleNamespace(on_response=lambda *_: None, confirmed_wall=0),
            ring=ring,
            confirmation=confirmation,
        )
        self.membership = core.membership = Membership(core)
        self.detector = self.membership.detector
        self.gossip = self.membership.gossip
        self.round = self.config.probe_interval_ms * 1000
        self.timeout = self.config.probe_timeout_ms * 1000

    def advance(self, microseconds: int) -> None:
        """Advance the clock, and fire each timer at its deadline."""
        end = self.env.now + microseconds
        while 0 <= self.timers.next_deadline() <= end:
            self._set_clocks(max(self.timers.next_deadline(), self.env.now))
            self.timers.fire(self.env.now)
        self._set_clocks(end)

    def hang(self, microseconds: int) -> None:
        """Advance the clock as if the process hung, so that due timers fire only at the end."""
        self._set_clocks(self.env.now + microseconds)
        self.timers.fire(self.env.now)

    def _set_clocks(self, now: int) -> None:
        self.env.wall += now - self.env.now
        self.env.now = now

    def hear(self, member: int, message: GossipMessage) -> Message | None:
        return self.membership.on_control(member, message)

    def learn(self, *beliefs: MemberStatus, teller: int = 2) -> None:
        """Deliver membership updates in a single probe from ``teller``."""
        self.hear(teller, Probe(1, 0, news_of(teller, *beliefs)))

    def sent(self, kind: type[M]) -> list[tuple[int, M]]:
        """Return the sent messages of one type, and clear the sent messages of all types."""
        messages = [(to, message) for to, message in self.env.sent if isinstance(message, kind)]
        self.env.sent.clear()
        return messages

    def next_probe(self) -> tuple[int, Probe]:
        """Advance to the next probe round, and return the probe's target and the probe."""
        self.env.sent.clear()
        while True:
            self.advance(self.timers.next_deadline() - self.env.now)
            probes = self.sent(Probe)
            if probes:
                return probes[0]

    def state(self, member: int) -> MemberState:
        belief = self.members.of(member)
        assert belief is not None
        return belief.state
