"""Finds the nodes that share this node's file system, so that they can divide its space.

A node exchanges a ``DiskUsageNotice`` with each member that has the same host, and repeats it when
its files have changed in size. Members that report the same device are its *neighbors*. A neighbor
that is down keeps its share, because it will need the share when it returns.
"""

from kvorum.model.cluster.machines import has_same_host
from kvorum.model.cluster.member import Member
from kvorum.model.cluster.ring import Ring
from kvorum.protocol.environment import Environment
from kvorum.protocol.peers.features import PeerFeatures
from kvorum.storage.space import STEP_DIVISOR, DiskUsage, SpaceMeter
from kvorum.wire.messages.disk_space import DiskUsageNotice


class DiskSharing:
    """Keeps ``SpaceMeter.neighbors`` up to date."""

    def __init__(
        self, env: Environment, ring: Ring, me: int, meter: SpaceMeter, peer_features: PeerFeatures
    ) -> None:
        self._env = env
        self._ring = ring
        self._me = me
        self._meter = meter
        self._peer_features = peer_features
        # The last notice of each member on this host, whichever file system it uses.
        self._received: dict[int, DiskUsageNotice] = {}
        # The usage that each member was last told.
        self._sent: dict[int, DiskUsage] = {}
        # The result of ``_on_this_host``, and the members from which it was computed.
        self._local: dict[int, None] = {}
        self._members: tuple[Member, ...] = ()

    def neighbor_names(self) -> list[str]:
        members = self._ring.topology.members
        return [member.name for member in members if member.id in self._meter.neighbors]

    def on_probe_interval(self) -> None:
        if not self._env.file_system():
            return
        local = self._on_this_host()
        for member in [known for known in self._received if known not in local]:
            del self._received[member]
            self._sent.pop(member, None)
            self._meter.neighbors.pop(member, None)
        for member in local:
            if member not in self._received:
                self._ask(member)
            elif member in self._meter.neighbors:
                self._update_neighbor(member)
                if self._has_news_for(member):
                    self._send(member)

    def on_notice(self, member: int, notice: DiskUsageNotice) -> None:
        self._received[member] = notice
        is_shared = notice.file_system and notice.file_system == self._env.file_system()
        if is_shared and member in self._on_this_host():
            self._update_neighbor(member)
        else:
            self._meter.neighbors.pop(member, None)
        if notice.wants_reply:
            self._send(member)

    def _update_neighbor(self, member: int) -> None:
        notice = self._received[member]
        # Writes must not wait for the compaction of a node that is down.
        recoverable = notice.recoverable if self._env.reaches(member) else 0
        usage = DiskUsage(notice.files, notice.needed, notice.claimed, recoverable)
        self._meter.neighbors[member] = usage

    def _on_this_host(self) -> dict[int, None]:
        members = self._ring.topology.members
        if members is not self._members:
            self._members, own = members, self._ring.member(self._me)
            self._local = {
                member.id: None
                for member in members
                if own is not None and member.id != own.id and has_same_host(member, own)
            }
        return self._local

    def _has_news_for(self, member: int) -> bool:
        sent, step = self._sent.get(member), self._meter.reserve // STEP_DIVISOR
        return sent is None or any(
            abs(now - before) > step for now, before in zip(self._meter.usage, sent, strict=True)
        )

    def _ask(self, member: int) -> None:
        if member in self._env.on_demand and (link := self._env.link_to(member)) is not None:
            link.request_connection()
        self._send(member, wants_reply=True)

    def _send(self, member: int, wants_reply: bool = False) -> None:
        usage = self._meter.usage
        notice = DiskUsageNotice(
            self._env.file_system(),
            usage.files,
            usage.needed,
            usage.claimed,
            wants_reply,
            usage.recoverable,
        )
        # Before the first handshake, the notice is left to a later probe interval.
        if self._peer_features.handles(member, DiskUsageNotice) and self._env.send(member, notice):
            self._sent[member] = usage
