"""Messages by which clients see and change users and rights.

A field ``request`` numbers a question, and its answer repeats the number.
"""

from kvorum.model.users import Register
from kvorum.wire.messages import Message


class UserList(Message, tag=130):
    """Client to node: asks for all users. Answered by ``UserAnswer``."""

    request: int
    # For backups: asks for all registers, including those of removed users, also without TLS.
    everything: bool = False


class UserChange(Message, tag=131):
    """Client to node: changes one user. Answered by ``UserAnswer`` or ``ControlRefused``."""

    request: int
    name: str
    # "add" a user, "set" rights, "key" to add one, "end" the keys up to ``serial``, or "remove"
    what: str
    # Of "add" and "set": tables and ``Level``, or one of ``LIMITS`` and how much a second.
    rights: list[tuple[str, int]] = []
    serial: int = 0
    # If ``what`` is "restore": the registers of a backup, to be merged. ``name`` is then empty.
    registers: list[Register] = []


class UserAnswer(Message, tag=132):
    """Answers every question about users, and every change of one."""

    request: int
    users: list[Register]  # each followed by its rights
    unreached: list[int] = []  # members that have not confirmed the change yet
    key: str = ""  # the last one of a user that was added or got another one
    ca: bytes = b""  # and the certificates by which its programs know the cluster, in DER
    is_everything: bool = False  # The node knows ``UserList.everything`` and has obeyed it.
    secret_id: str = ""  # With ``is_everything``: see ``secret_id_of``. Empty without TLS.


UserMessage = UserList | UserChange | UserAnswer
