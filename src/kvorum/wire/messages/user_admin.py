"""Messages with which clients list and change users and their access rights."""

from kvorum.model.users import AclRegister
from kvorum.wire.messages.base import ChangeRequest, ClientAnswer, ReadRequest


class UserList(ReadRequest, tag=130):
    """Client to node: lists all users. The response is ``UserAnswer``."""

    request: int
    # Return all entries for users and rights, including those of removed users, even if the cluster
    # has no TLS. Backups use this.
    everything: bool = False


class UserChange(ChangeRequest, tag=131):
    """Client to node: changes one user. The response is ``UserAnswer`` or ``ControlRefused``."""

    request: int
    name: str
    # "add" creates the user, "set" changes rights, "key" adds a key, "end" revokes the keys up to
    # ``serial``, and "remove" deletes the user.
    what: str
    # For "add" and "set": pairs of a table and an access level, or of a name from ``LIMITS`` and an
    # amount per second.
    rights: list[tuple[str, int]] = []
    serial: int = 0
    # If ``what`` is "restore": the users and rights from a backup, which are merged into the
    # cluster's. ``name`` is then empty.
    registers: list[AclRegister] = []


class UserAnswer(ClientAnswer, tag=132):
    """The response to every request that lists or changes users."""

    request: int
    users: list[AclRegister]  # Each user is followed by its access rights.
    unreached: list[int] = []  # Members that have not confirmed the change yet.
    key: str = ""  # The user's newest access key, if the request added a user or an access key.
    # The CA certificates (DER) with which clients verify the cluster. They are sent along with
    # ``key``.
    ca: bytes = b""
    # The node supports ``UserList.everything``, and the response includes removed users.
    is_everything: bool = False
    # A fingerprint of the secret from which user keys are derived. It is sent only if
    # ``is_everything`` is set, and is empty without TLS.
    secret_id: str = ""
    is_unconfirmed: bool = False  # In a list: the node has a new disk, and may lack users.
    supports_salts: bool = False  # Always set with ``is_everything``.
