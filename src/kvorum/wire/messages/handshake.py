"""The handshake: a connection begins with ``Hello``, followed by ``Welcome`` or ``Reject``."""

from typing import Final

import msgspec

from kvorum.model.quorum import FIRST_RESOLUTIONS
from kvorum.wire.messages.base import Message
from kvorum.wire.messages.handoff import HintNotice

# The roles of a connection, one of which is declared in ``Hello``.
ROLE_CLIENT: Final = "client"  # Requests from a client.
ROLE_FORWARD: Final = "forward"  # Client requests that another node forwards.
ROLE_DATA: Final = "data"  # Batches between nodes.
# Batches with large records, kept separate so that they do not delay other batches.
ROLE_LARGE: Final = "large"
ROLE_CONTROL: Final = "control"  # Control messages between nodes.
ROLE_DAMAGED: Final = "damaged"  # A node asks whether it may set its damaged files aside.
# A node says that it is converting its store, and will then start. The response is a ``Reject``
# with this code.
ROLE_CONVERTING: Final = "converting"
NODE_ROLES: Final = (ROLE_FORWARD, ROLE_DATA, ROLE_LARGE, ROLE_CONTROL)

# In ``Hello.software``, this marks the client of a node's admin port.
ADMIN_PORT_SOFTWARE: Final = " admin of "

STOPPING: Final = "stopping"  # The ``Reject`` code of a node that is shutting down.
# The ``Reject`` code used when the two sides disagree about which regions were declared lost.
GIVEN_UP: Final = "given_up"


class StoreStart(msgspec.Struct, array_like=True, gc=False):
    """Identifies one start of a node's store. Peers remember it to detect a cloned disk."""

    # The store's random id (eight bytes). It is replaced whenever the store may have lost a write.
    store_id: bytes
    start_count: int  # The number of times that the store has been started.
    nonce: bytes  # Eight random bytes that were generated at this start.


class DiskMark(msgspec.Struct, array_like=True, gc=False):
    """How much a node has synced to disk. Peers remember it to detect a rolled-back disk."""

    data_id: bytes  # The id of the data directory.
    start_count: int  # This field and the next identify the start, as in ``StoreStart``.
    nonce: bytes
    position: int  # The write-ahead log was synced up to this position.


class Hello(Message, tag=1):
    """The first message on every connection, sent by the side that opened it.

    The response is ``Welcome`` or ``Reject``.
    """

    version_min: int  # The oldest protocol version that the sender supports.
    version_max: int  # The newest protocol version that the sender supports.
    role: str  # The purpose of the connection, as one of the ``ROLE_`` constants.
    # Identifies the sender's cluster and the regions that were declared lost in it
    # (``model/cluster/lost_regions.py``). A client may leave it empty.
    cluster_id: bytes = b""
    member: int = 0  # The sender's member id, or 0 for a client.
    target: int = 0  # The id of the member that the sender wants to reach, or 0 for any member.
    # Identifies the sender's store and its current start, or None for a client.
    start: StoreStart | None = None
    wall: int = 0  # The sender's wall clock in microseconds.
    software: str = ""  # The human-readable name and version of the sender's software.
    topology_epoch: int = 0  # The version (epoch) of the sender's topology.
    follows: bool = False  # The sender is a client that wants to receive ``TopologyNews``.
    topology_format: int = 1  # The newest topology format that the sender can read.
    user: str = ""  # A client's user name and key number, such as ``shop.1``.
    key: str = ""  # The client's secret key, which is sent only over TLS.
    changes: bool = False  # Unused, but keeps the positions of the later fields.
    # Bit mask of the conflict resolution modes that the sender supports.
    resolutions: int = FIRST_RESOLUTIONS
    # The command that restarts the sender, for display to operators. Nodes send it on control
    # connections.
    command: str = ""
    any_row: bool = False  # Unused, but keeps the positions of the later fields.
    array_scans: bool = False  # Every node sets this, and none reads it (``capabilities.py``).
    # How long a client waits for a response. By setting this, the client also declares that it
    # resends requests that the node sheds, and that it understands ``Contention``.
    timeout_us: int = 0
    damage: str = ""  # With ``ROLE_DAMAGED``: what is wrong with the sender's files.
    wants_progress: bool = False  # The sender understands ``Progress`` on this connection.
    # During a rotation, a client with the cluster file proves that it also has the new secret
    # (``model/users.py:proof_of``).
    key_proof: bytes = b""
    revision: int = 0  # As in ``Welcome``.
    converted_percent: int = 0  # With ``ROLE_CONVERTING``: the progress of the conversion.


class Welcome(Message, tag=2):
    """The response that accepts a ``Hello``."""

    version: int  # The protocol version to use on this connection.
    # Identifies the node's cluster and the regions that were declared lost in it. A client whose
    # ``topology_format`` has no regions receives only the cluster's id.
    cluster_id: bytes
    member: int  # The responding node's member id.
    name: str  # The responding node's name.
    start: StoreStart  # Identifies the node's store and its current start.
    wall: int  # The node's wall clock in microseconds.
    # The most recent start of the connecting member, as far as the responding node knows. The
    # connecting member compares it with its own history, to detect that its disk was cloned or
    # rolled back.
    remembered: StoreStart | None = None
    volatile: bool = False  # The node keeps its data only in memory.
    topology_epoch: int = 0  # The version (epoch) of the node's topology.
    frame_bytes_max: int = 0  # The largest frame that the node accepts on this connection.
    retry_window: int = 0  # How long a put can be retried with the same put id, in microseconds.
    software: str = ""  # The human-readable name and version of the node's software.
    # The node's monotonic clock in microseconds. Clients use it to state when a put was first sent.
    steady: int = 0
    topology_format: int = 1  # The newest topology format that the node can read.
    # Unused, like the other flags up to ``handles``. They keep the positions of the later fields.
    ranges: bool = False
    changes: bool = False
    # Bit mask of the conflict resolution modes that the node supports.
    resolutions: int = FIRST_RESOLUTIONS
    waits: bool = False
    any_row: bool = False
    after: bool = False
    dynamodb: bool = False
    reports_lag: bool = False
    restore: bool = False
    occupancy: bool = False
    record_pages: bool = False
    # The control messages that the node handles, from clients or members, as a little-endian
    # bitmap of their tags. A new message type needs no flag of its own.
    handles: bytes = b""
    witnessed: DiskMark | None = None  # The last mark received from the connecting member.
    # The node enforces the deadlines of puts, and so do all members.
    put_deadlines: bool = False
    put_deadlines_everywhere: bool = False
    default_r: int = 0  # The read quorum of the default table, which clients never look up.
    compares_checks: bool = False  # Unused, but keeps the positions of the later fields.
    table_options: tuple[str, ...] = ()  # The extra table options that the node enforces.
    put_order: bool = False  # The node understands the flag ``FOLLOWS`` of a put.
    layout: str = "ring"  # Unused, but keeps the positions of the later fields.
    is_blank: bool = False  # The node has a new disk, and may lack tables (``confirmation.py``).
    timed_terms: bool = False  # This flag and the next are unused too.
    relative_event_ids: bool = False
    offers_partial_reads: bool = False  # The node understands the flag ``FULL_READ`` of a put.
    revision: int = 0  # The revision of the protocol that the node follows (``capabilities.py``).
    hints: HintNotice | None = None  # The owners for which the node has hints.


class Reject(Message, tag=3):
    """Closes a connection and gives the reason.

    This is the response to an unacceptable ``Hello`` or to a malformed frame. A node that is
    shutting down also sends this message, with the code ``STOPPING``, to clients and to nodes that
    forward requests. The node has not started any request that is still without a response when
    this message arrives, and will never start it.
    """

    # "version", "cluster", "target", "left", "role", "twice", "store", "busy", "malformed",
    # "stopping", "tls", "certificate", "login" or "given_up"
    code: str
    text: str  # A human-readable explanation of the cause and the remedy.


class TopologySuperseded(Reject, tag=160):
    """Rejects the ``Hello`` of a member that does not know yet that regions were declared lost."""

    document: bytes  # The topology without the lost regions.


class RefillResponse(Reject, tag=400):
    """The response to a ``Hello`` with ``ROLE_DAMAGED`` (``protocol/health/refills.py``)."""

    # Whether the member has all data of the partitions that it shares with the damaged node. If
    # not, ``text`` gives the reason.
    is_complete: bool
    topology: bytes  # The member's topology document, or empty if its store is not open.
    # A bitmap of the partitions of which the member has a complete replica.
    complete: bytes | None = None
    # The member's store, and the number of corrupt rows that it has found since that start. They
    # show later whether it may have lost the data that it vouched for.
    start: StoreStart | None = None
    corrupt_rows: int = 0
