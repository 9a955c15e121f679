"""Lets a node stand still whose region was given up as lost.

Its region may live, behind a cut, while others have gone on without it (``model/cluster/lost_regions.py``). A
node that learns of that notes it on its disk, and changes nothing else there: what it alone has may
be wanted yet. It answers only with the reason and who goes on. Nothing else runs meanwhile, as if
the process was suspended: the timers of all components wait, and all connections have ended.

It goes on when it hears of a topology that has it as a member, and succeeds its own. A person makes
one by giving up the other side from here. Then these are two clusters.

- **A restart** changes nothing: the note is there.
- **A node that was down** when its region gave up the other one may hear the other one first. It
  stands still until a member of its own region tells it the topology there.
"""

from typing import Any, Final

from kvorum.errors import QUORUM_NOT_MET, QuorumNotMet
from kvorum.model.cluster.lost_regions import (
    begins_with,
    fenced_text,
    is_given_up,
    is_newer,
    standing_text,
)
from kvorum.model.cluster.topology import Topology, decode_topology, encode_topology
from kvorum.model.keyspace import KEY_GIVEN_UP
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientPort
from kvorum.protocol.outcomes import count_refused_query, refuse
from kvorum.wire.codec import decode_control
from kvorum.wire.framing import CONTROL
from kvorum.wire.messages import StatusQuery, TableList, TableQuery, TopologyQuery
from kvorum.wire.messages.membership_changes import RecoverQuery

# What may be asked all the same. Clients find out with ``TableQuery`` whether a node is there.
ANSWERED: Final = (TopologyQuery, StatusQuery, TableQuery, TableList)


class Standing:
    """Whether this node stands still, and which topology has given up its region."""

    __slots__ = ("_core", "by")

    def __init__(self, core: Core) -> None:
        """Stand still if the store says so, unless a newer topology has this node again."""
        self._core = core
        self.by: Topology | None = None
        kept = core.store.get(KEY_GIVEN_UP)
        if not kept:
            return
        by = decode_topology(kept)
        if is_given_up(by, core.ring.topology, core.me) and begins_with(
            by.removals, core.ring.topology.removals
        ):
            self._halt(by)
        else:
            core.store.delete(KEY_GIVEN_UP)

    @property
    def reason(self) -> str:
        """The reason why this node stands still, for people; empty if it does not."""
        core = self._core
        return standing_text(self.by, core.ring.topology, core.me) if self.by is not None else ""

    def begin(self, by: Topology) -> None:
        """Stand still, or note a newer topology of those who go on."""
        if self.by is not None and not is_newer(by, self.by):
            return
        core = self._core
        if core.store.writable:
            core.store.put(KEY_GIVEN_UP, encode_topology(by))
        if self.by is not None:
            self.by = by
            return
        self._halt(by)
        core.env.report("stands_still", reason=self.reason)
        core.disconnect_all()

    def _halt(self, by: Topology) -> None:
        self.by = by
        self._core.tables.wait_no_longer()  # Nobody would tell this node of users.
        self._core.limits.close(self._admit)
        self._core.timers.hold()

    def end(self) -> None:
        """Go on: there is a newer topology that has this node."""
        core = self._core
        self.by = None
        core.store.delete(KEY_GIVEN_UP)
        core.limits.open()
        core.timers.release()
        core.env.report("goes_on_again")

    def _admit(self, client: ClientPort, payload: bytes) -> ClientPort | None:
        """Return the client if its question is answered all the same; else refuse it."""
        core = self._core
        assert self.by is not None
        text = fenced_text(self.by, core.ring.topology, core.me)
        if payload[0] != CONTROL:
            refuse(core, client, payload, QUORUM_NOT_MET, text)
            return None
        question: Any = decode_control(payload)
        if isinstance(question, ANSWERED) or (
            isinstance(question, RecoverQuery) and question.regions
        ):
            return client
        count_refused_query(core, question)
        client.refuse(getattr(question, "request", 0), QuorumNotMet(text))
        return None
