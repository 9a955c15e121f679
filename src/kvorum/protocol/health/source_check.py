"""The survey in which a refilled node asks whether it may delete its old files (``repair.py``).

A refill ends when the node has compared its records with all other owners, whatever these have. If
the owners that vouched for the data have lost it since, the node has copied nothing, and its old
files are the last replica. It therefore deletes them only if each partition has a **source**: an
owner that vouched for it, and whose store cannot have lost a write since then.
"""

from enum import Enum, auto

from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import Member
from kvorum.protocol.health.survey import question_for
from kvorum.storage.damage_report import Source, Sources
from kvorum.wire.messages import Hello, RefillResponse


class OldFiles(Enum):
    """The decision about the files that a node has set aside."""

    DELETE = auto()
    KEEP = auto()


def is_unharmed(source: Source, response: RefillResponse) -> bool:
    """Return whether a member's response shows that it still has all data that it vouched for."""
    start = response.start
    # A store keeps its id only across a clean restart.
    if start is None or start.store_id.hex() != source.store_id:
        return False
    if start.nonce.hex() == source.nonce:
        return response.corrupt_rows == source.corrupt_rows
    # A disk image from before the source vouched repeats a start count.
    return start.start_count > source.start_count and not response.corrupt_rows


class SourceCheck:
    """The questions of a node that has been refilled. The runtime delivers them in rounds."""

    obstacle = ""

    def __init__(self, ring: Ring, me: int, sources: Sources) -> None:
        self._ring, self._me = ring, me
        # The groups of which no source has been found unharmed yet.
        self._groups = sources

    @property
    def members(self) -> list[Member]:
        wanted = {source.member for group in self._groups for source in group}
        return [member for member in self._ring.topology.members if member.id in wanted]

    def question(self, member: int) -> Hello:
        return question_for(self._ring.topology, self._me, member)

    def respond(self, hello: Hello) -> None:
        """Leave the questions of other members to the running node."""

    def conclude(self, responses: dict[int, RefillResponse]) -> OldFiles | None:
        """Judge the responses of one round. Return None while a silent source could decide."""
        silent = {member.id for member in self.members} - responses.keys()
        self._groups = tuple(
            group
            for group in self._groups
            if not any(
                is_unharmed(source, responses[source.member])
                for source in group
                if source.member in responses
            )
        )
        if not self._groups:
            return OldFiles.DELETE
        may_confirm = all(any(one.member in silent for one in group) for group in self._groups)
        return None if may_confirm else OldFiles.KEEP
