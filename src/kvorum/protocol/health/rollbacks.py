"""Detects that this node's disk was rolled back, for example to a snapshot.

**Detection.** In each handshake, the peer returns the last mark that it has received from this node
(``disk_marks.py``). The identity file has the last position of each earlier start. A mark beyond
that position, or from a start that the directory never had, proves that synced writes are gone. A
crash or a power loss cannot cause this, because marks cover only synced writes.

**Reaction.** The node treats all its replicas as incomplete, so that they neither vote in Raft nor
count toward read quorums until they have caught up. It may have voted before it met the witness, so
its status warns of lost writes until an operator clears the warning.

**Copied directories.** A directory whose inode number has changed is a copy, which may or may not
be current. That is no reason for a warning. But the node takes no part in a Raft group until it
has had a handshake with all other owners, because any of them may be the only witness. A snapshot
of a whole volume keeps the inode numbers, and looks like a power loss until a witness is reachable.
"""

import msgspec

from kvorum.errors import Overloaded
from kvorum.model.keyspace import KEY_ROLLBACK
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.health.disk_marks import DiskMarks
from kvorum.protocol.health.older_writes import OlderWrites
from kvorum.storage.identity import EARLIER_NONCES_MAX
from kvorum.wire.codec import encode
from kvorum.wire.messages import DiskMark
from kvorum.wire.messages.rollbacks import RollbackClear, RollbackCleared


class RollbackState(msgspec.Struct, array_like=True):
    """The rollbacks that a store knows of."""

    # When the last rollback was detected, in seconds since 1970, or 0 if it has been cleared.
    detected_at: int = 0
    # The nonces of the starts whose writes were lost. Further witnesses of them are ignored.
    lost_starts: list[bytes] = []


class Rollbacks:
    """Compares this node's disk with the marks that its peers remember."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self.marks = DiskMarks(core)
        self.older_writes = OlderWrites(core, core.hints, self.marks)
        stored = core.store.get(KEY_ROLLBACK)
        self._state = (
            msgspec.msgpack.decode(stored, type=RollbackState) if stored else RollbackState()
        )
        self._state_position = 0  # The log position at which the state was last written.
        # If the directory is a copy: the other owners with which there has been no handshake yet.
        self.awaited = self._other_owners() if core.store.is_copy else {}

    @property
    def detected_at(self) -> int:
        """When a rollback was detected, in seconds since 1970, or 0 if there is no warning."""
        return self._state.detected_at

    def _other_owners(self) -> dict[int, None]:
        ring, me = self._core.ring, self._core.me
        return {
            owner: None
            for partition in ring.partitions_of(me)
            for owner in ring.owners(partition)
            if owner != me
        }

    def check(self, member: int, mark: DiskMark | None) -> bool:
        """Check the mark in a member's handshake. Return whether it has revealed a new rollback."""
        self._stop_awaiting([member])
        core, state = self._core, self._state
        if (
            mark is None
            or mark.data_id != core.store.identity.data_id  # The disk was replaced.
            or mark.nonce in state.lost_starts
            or not core.store.has_lost(mark.start_count, mark.nonce, mark.position)
        ):
            return False
        core.env.report("disk_rolled_back", member=member, start_count=mark.start_count)
        core.version_writer.renew_store_id_soon(
            "this node's data directory was copied or rolled back: it lacks writes that the node "
            f"had synced during its start number {mark.start_count}"
        )
        for feature in core.features:
            feature.on_data_lost(None)
        self._stop_awaiting(list(self.awaited))
        # The state is written last, so that a crash cannot keep it and lose the steps above.
        state.detected_at = max(core.env.wall // 1_000_000, 1)
        state.lost_starts = [*state.lost_starts, mark.nonce][-EARLIER_NONCES_MAX:]
        self._save()
        return True

    def _stop_awaiting(self, members: list[int]) -> None:
        if any(member in self.awaited for member in members):
            self.awaited = {one: None for one in self.awaited if one not in members}
            self._core.conditions.changed()

    def _save(self) -> None:
        store = self._core.store
        store.put(KEY_ROLLBACK, msgspec.msgpack.encode(self._state))
        self._state_position = store.position

    def update(self) -> None:
        """Announce this node's mark, and accept a copied directory that all owners have checked."""
        core = self._core
        if core.store.durable_position < self._state_position:
            # Both steps destroy the evidence of a rollback, which is needed again after a crash.
            return
        self.older_writes.update()
        self.marks.announce()
        if self.awaited:
            owners = self._other_owners()
            self._stop_awaiting([member for member in self.awaited if member not in owners])
        if core.store.is_copy and not self.awaited and core.store.writable:
            try:
                core.store.accept_copy()
            except OSError as error:
                core.env.report("identity_not_saved", error=str(error))

    def on_clear(self, client: ClientChannel, request: RollbackClear) -> None:
        """Clear the warning, and stop waiting for the other owners. Catching up continues."""
        core = self._core
        if refusal := core.store.refusal:
            raise _unwritable(refusal)
        if self.awaited:
            try:
                core.store.accept_copy()
            except OSError as error:
                raise _unwritable(error) from error
            self._stop_awaiting(list(self.awaited))
        self._state.detected_at = 0
        self._save()
        core.when_durable.then(lambda: client.send(encode(RollbackCleared(request.request))))


def _unwritable(reason: Exception) -> Overloaded:
    return Overloaded(f"the node cannot write to its disk ({reason}); correct that and try again")
