"""What a part of a node is told, and what it answers.

The spine is Dynamo as in the paper, and runs without parts. ``Node`` is given a list of them
(``features/registry.py``), and tells each of them, in that order, what happens to the node. So the
methods of ``NodePart`` are all that a new feature has to think of. Their defaults suit a part that
keeps nothing.

Nodes are told neither of a **restore**, as a client writes the records, nor of a **clock that was
set**. The docstring of each part says what these mean for it.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

from mypy_extensions import mypyc_attr

from kvorum.errors import BAD_REQUEST
from kvorum.protocol.environment import ClientPort
from kvorum.protocol.request_handlers import Question
from kvorum.wire.client_frames import (
    REQUEST_NUMBER_OFFSET,
    PutRequest,
    refused_frame,
    unpack_request_number,
)
from kvorum.wire.messages import Message, StatusAnswer

if TYPE_CHECKING:
    from kvorum.protocol.core import Core

UNSERVED: Final = "this node does not serve tables of that kind"
FromMember = Callable[[int, Any], Message | None]
# Takes an entry of a batch: its partition, epoch and body. Returns the status and its payload.
TakeEntry = Callable[[int, int, bytes], tuple[int, bytes]]


@mypyc_attr(allow_interpreted_subclasses=True)
class NodePart:
    """A part of one node."""

    __slots__ = ()

    # Messages.

    def questions(self) -> Mapping[type[Message], Question]:
        """Return the questions of clients that this part answers."""
        return {}

    def messages(self) -> Mapping[type[Message], FromMember]:
        """Return which messages of other members this part takes, with the methods for them."""
        return {}

    def entries(self) -> Mapping[int, TakeEntry]:
        """Return the operations that this part takes out of the batches of other members."""
        return {}

    def kinds(self) -> "Mapping[int, TableKind]":
        """Return the kinds of tables that this part serves, by their resolution."""
        return {}

    def on_message_taken(self) -> None:
        """Go on with work that may have waited for the member's message that was just taken."""

    # Connections.

    def on_connected(self, member: int) -> None:
        """Act on a new control connection to a member."""

    def on_disconnected(self, member: int) -> None:
        """Act on the end of the data connection to a member."""

    # Copies.

    def on_topology(self, changed: list[int]) -> None:
        """Act on a new topology, in force already, in which these partitions have changed."""

    def on_partition_left(self, partition: int) -> None:
        """Forget a partition that the cluster has taken from this node."""

    def on_forgotten(self, partitions: list[int] | None) -> None:
        """Act on copies that may have lost what this node acknowledged; None stands for all."""

    def is_ready(self, partition: int) -> bool:
        """Return whether this node has all that the part keeps of a partition.

        That is asked of next owners, and of the owners in the region that is to be home.
        """
        return True

    def drain_writes(self) -> Callable[[], bool]:
        """Begin to store as records all acknowledged writes that the part keeps in another form.

        Returns a function that is called a few times a second, until it says that this is done.
        """
        return _is_drained

    # Time.

    def on_sweep(self) -> bool:
        """Look after requests, every few milliseconds; return whether any are under way."""
        return False

    def on_probe_interval(self) -> None:
        """Do what is due at every probe interval."""

    # The end, and people.

    def on_checkpoint(self) -> None:
        """Store what the next start needs: this node stops cleanly now."""

    @property
    def owes_answers(self) -> bool:
        """Whether any client waits for an answer that a clean stop should let it have."""
        return False

    def on_stop(self) -> None:
        """Refuse all requests that wait for something, now and later: the node stops."""

    def describe(self, status: StatusAnswer) -> None:
        """Enter this part's figures into the node's status."""


def _is_drained() -> bool:
    return True


class TableKind(ABC):
    """Serves the requests for one kind of tables, and decides what becomes of their records."""

    @abstractmethod
    def on_request(self, client: ClientPort, payload: bytes, put: PutRequest | None = None) -> None:
        """Take a get or put of a client, or of a node that forwards it."""

    def repair(self, key: bytes) -> None:
        """Act on a record of such a table that was damaged, and is written anew."""

    def on_expired(self, key: bytes, copy: bytes) -> None:
        """Act on a record whose value may have expired, which a scan has come upon."""

    def is_deleted(self, record: bytes) -> bool:
        """Return whether a record is a delete whose clock does not tell a time."""
        return False

    def may_reap(self, key: bytes, record: bytes) -> bool:
        """Return whether a reap round may remove a record that has ended."""
        return True


class Unserved(TableKind):
    """Tables of a kind that no part of this node serves: another release may have made them."""

    def on_request(self, client: ClientPort, payload: bytes, put: PutRequest | None = None) -> None:
        number = unpack_request_number(payload, REQUEST_NUMBER_OFFSET)[0]
        client.send(refused_frame(number, BAD_REQUEST, UNSERVED))

    def repair(self, key: bytes) -> None:
        """Leave the record to the members that serve the table."""

    def may_reap(self, key: bytes, record: bytes) -> bool:
        return False


PartType = Callable[["Core"], NodePart]
