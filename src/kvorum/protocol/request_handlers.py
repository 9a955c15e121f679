"""Describes the control requests that clients may send, besides gets and puts.

Each type of request has a ``RequestHandler``. It names the function that handles the request, the
right that the request needs in a secure cluster, and whether it counts against rate limits. The
message itself declares whether it changes state (``wire/messages/base.py``). The handlers of the
core protocol are in ``dispatch.py``, and each feature supplies its own. A request without a handler
is refused.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from kvorum.model.table_owners import owner_of_name
from kvorum.model.tables import CREATED_ON_FIRST_USE
from kvorum.model.users import EVERYTHING, MONITOR, AccessLevel
from kvorum.protocol.environment import ClientChannel

if TYPE_CHECKING:
    from kvorum.protocol.shared_state import SharedState


class RequiredRight(NamedTuple):
    """A right that a request needs: an access level and a scope.

    The scope is a table, or one of the cluster-wide scopes ``MONITOR`` and ``EVERYTHING``.
    """

    level: AccessLevel
    tables: str


NO_RIGHT: Final = RequiredRight(AccessLevel.NONE, "")
ANY_USER: Final = RequiredRight(AccessLevel.NONE, EVERYTHING)  # An HTTP route needs only a login.
RightsFunction: TypeAlias = Callable[["SharedState", Any], list[RequiredRight]]


def anybody(shared: "SharedState", request: Any) -> list[RequiredRight]:
    """Require no rights: every authenticated user may send the request."""
    return []


def operators(shared: "SharedState", request: Any) -> list[RequiredRight]:
    """Require the right to monitor the cluster."""
    return [RequiredRight(AccessLevel.READ, MONITOR)]


def owners(shared: "SharedState", request: Any) -> list[RequiredRight]:
    """Require the right to administer the whole cluster."""
    return [RequiredRight(AccessLevel.ADMIN, EVERYTHING)]


def readers(shared: "SharedState", request: Any) -> list[RequiredRight]:
    """Require the right to read the table with the request's ``table_id``."""
    return [right_for_table(shared, AccessLevel.READ, request.table_id)]


def right_for_table(shared: "SharedState", level: AccessLevel, table_id: bytes) -> RequiredRight:
    """Return the right needed to access a table by its id.

    No right is needed for an unknown table, because the request's handler refuses it anyway.
    """
    settings = shared.registry.live(table_id)
    return NO_RIGHT if settings is None else RequiredRight(level, settings.name)


def right_to_create(shared: "SharedState", name: str) -> RequiredRight:
    """Return the right needed to create a table with this name.

    If the table exists, read access is enough. The request then changes nothing, and applications
    send it at every start. A table that clients create on first use, such as the table of consumer
    positions, may be created by any user who may write to it.
    """
    if shared.registry.by_name(name) is not None:
        return RequiredRight(AccessLevel.READ, name)
    return RequiredRight(
        AccessLevel.WRITE if name in CREATED_ON_FIRST_USE else AccessLevel.ADMIN, name
    )


def rights_to_name(name: str) -> list[RequiredRight]:
    """Return the rights needed to give a table this name, which may look like an internal one."""
    scopes = dict.fromkeys((name, owner_of_name(name)))
    return [RequiredRight(AccessLevel.ADMIN, scope) for scope in scopes]


class RequestHandler(NamedTuple):
    """The function that handles one type of control request, and the checks that precede it."""

    # The function that handles the request. It can raise ``Refused``.
    handle: Callable[[ClientChannel, Any], None]
    needs: RightsFunction = owners
    # Whether the request counts against the rate limits of users and tables.
    is_counted: bool = False
    # Whether the response contains the time, or omits expired values. Such a request is refused
    # while the node waits for its peers' clocks.
    needs_time: bool = False
