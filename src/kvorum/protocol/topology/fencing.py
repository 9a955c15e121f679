"""Fences a node whose region was declared lost.

Such a region may still be running behind a network partition, while the other regions have
continued without it (``model/cluster/lost_regions.py``). A node that learns of this writes a marker
to its disk and changes nothing else there, because data that exists only on this node may still be
needed. It refuses requests with an error that gives the reason and names the surviving side.
Nothing else runs, as if the process were suspended: the timers of all components are held, and all
connections are closed.

The fence is lifted when the node learns of a newer topology that includes it. An operator can
create one by declaring the other side lost from this side, which splits the cluster into two
separate clusters.

- **A restart** does not lift the fence, because the marker is on disk.
- **A node that was down** while its region declared the other region lost may hear from the other
  region first. It is then fenced until a member of its own region sends it that side's topology.
"""

from typing import Any, Final

from kvorum.errors import QUORUM_NOT_MET, QuorumNotMet, Refused
from kvorum.model.cluster.lost_regions import (
    extends_removals,
    fenced_operator_text,
    fenced_text,
    is_fenced_by,
    is_newer,
)
from kvorum.model.cluster.topology import Topology, decode_topology, encode_topology
from kvorum.model.keyspace import KEY_FENCED_BY
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.outcomes import count_refused_query, refuse
from kvorum.wire.codec import decode_control
from kvorum.wire.framing import CONTROL
from kvorum.wire.messages import StatusQuery, TableList, TableQuery, TopologyQuery
from kvorum.wire.messages.membership_changes import RecoverQuery

# When a node's region is declared lost, the node is fenced: it refuses all requests except these.
# Clients use ``TableQuery`` to check that a node is up.
SERVED_WHILE_FENCED: Final = (TopologyQuery, StatusQuery, TableQuery, TableList)


class Fencing:
    """Tracks whether this node is fenced: its region was declared lost, so it refuses requests.

    ``by`` is the topology that declared the region lost, or None if the node is not fenced.
    """

    def __init__(self, core: Core) -> None:
        """Load whether this node was fenced because its region was declared lost.

        A newer topology that includes this node lifts the fence.
        """
        self._core = core
        self.by: Topology | None = None
        stored = core.store.get(KEY_FENCED_BY)
        if not stored:
            return
        by = decode_topology(stored)
        if is_fenced_by(by, core.ring.topology, core.me) and extends_removals(
            by.removals, core.ring.topology.removals
        ):
            self._halt(by)
        else:
            core.store.delete(KEY_FENCED_BY)

    @property
    def reason(self) -> Refused | None:
        """The reason why this node is fenced, or None if it is not."""
        core = self._core
        return (
            Refused(fenced_operator_text(self.by, core.ring.topology, core.me))
            if self.by is not None
            else None
        )

    def begin(self, by: Topology) -> None:
        """Stop serving requests, because the topology ``by`` declares this node's region lost.

        If the node is already fenced, only remember the newer topology.
        """
        if self.by is not None and not is_newer(by, self.by):
            return
        core = self._core
        if core.store.writable:
            core.store.put(KEY_FENCED_BY, encode_topology(by))
        if self.by is not None:
            self.by = by
            return
        self._halt(by)
        core.env.report("stands_still", reason=self.reason)
        core.disconnect_all()

    def _halt(self, by: Topology) -> None:
        self.by = by
        # Logins normally wait until this node has fetched the users from its peers. End that wait,
        # because a fenced node has no connections to peers.
        self._core.confirmation.end_sync()
        self._core.rate_limiter.set_gate(self._admit)
        self._core.timers.hold()

    def end(self) -> None:
        """Resume normal operation, because a newer topology includes this node again."""
        core = self._core
        self.by = None
        core.store.delete(KEY_FENCED_BY)
        core.rate_limiter.remove_gate()
        core.timers.release()
        core.env.report("goes_on_again")

    def _admit(self, client: ClientChannel, payload: bytes) -> ClientChannel | None:
        """Return ``client`` if a fenced node serves this request, or else refuse the request."""
        core = self._core
        assert self.by is not None
        text = fenced_text(self.by, core.ring.topology, core.me)
        if payload[0] != CONTROL:
            refuse(core, client, payload, QUORUM_NOT_MET, text)
            return None
        message: Any = decode_control(payload)
        if isinstance(message, SERVED_WHILE_FENCED) or (
            isinstance(message, RecoverQuery) and message.regions
        ):
            return client
        count_refused_query(core, message)
        client.refuse(getattr(message, "request", 0), QuorumNotMet(text))
        return None
