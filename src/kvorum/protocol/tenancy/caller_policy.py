"""The decisions about an authenticated user's request that cannot be made on its arrival.

They are needed only for a client that has a ``caller``. On a secure cluster,
``connections/authorization.py`` installs the real policy. This one allows everything.
"""

from typing import Any

from kvorum.model.tables import TableSettings
from kvorum.model.users import Caller
from kvorum.protocol.environment import ClientChannel


class CallerPolicy:
    def may_list(self, caller: Caller, table: str) -> bool:
        """Return whether the caller may learn that a table exists, given its public name."""
        return True

    def may_list_table(self, caller: Caller, table: TableSettings) -> bool:
        """Like ``may_list``, for a native table, which may be an internal one."""
        return True

    def postpones(self, client: ClientChannel, message: Any) -> bool:
        """Return whether a control request must wait. If so, it is passed to the node again."""
        return False

    def review(self, caller: Caller, table_id: bytes, frame: bytes) -> bytes:
        """Charge for a response with records of a table, and return what the caller may see of it.

        Raises ``NotAllowed`` if the caller has lost the right to read the table meanwhile, and
        ``Overloaded`` if this node cannot tell yet what the caller may see.
        """
        return frame

    def count_work(self, caller: Caller, records: int, size: int = 0) -> None:
        """Charge the caller's limit on work for a number of records and bytes."""
