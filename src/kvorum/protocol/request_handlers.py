"""What clients may ask of a node besides gets and puts: one row for each message.

A row says who takes the question, which right it needs in a secure cluster, whether the limits of
users and tables count it, and whether the log names who asked. The rows of the spine stand in
``dispatch.py``, those of a part in its ``questions``. What has no row is refused.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from kvorum.model.tables import CONSUMERS, LEGACY_CONSUMERS
from kvorum.model.users import EVERYTHING, MONITOR, Level
from kvorum.protocol.environment import ClientPort

if TYPE_CHECKING:
    from kvorum.protocol.core import Core


class Need(NamedTuple):
    """The right that a question needs: a level for a table, ``MONITOR`` or ``EVERYTHING``."""

    level: Level
    tables: str


NOTHING: Final = Need(Level.NONE, "")
Needs: TypeAlias = Callable[["Core", Any], list[Need]]


def anybody(core: "Core", question: Any) -> list[Need]:
    """Return what a question needs that everybody with a login may ask."""
    return []


def operators(core: "Core", question: Any) -> list[Need]:
    """Return what a question about the cluster needs."""
    return [Need(Level.READ, MONITOR)]


def owners(core: "Core", question: Any) -> list[Need]:
    """Return the needs of a question that only the owner of the cluster may ask."""
    return [Need(Level.ADMIN, EVERYTHING)]


def readers(core: "Core", question: Any) -> list[Need]:
    """Return what a question needs that reads records of the table with its ``table_id``."""
    return [need_of_table(core, Level.READ, question.table_id)]


def writers(core: "Core", question: Any) -> list[Need]:
    """Return what a question needs that writes records of the table with its ``table_id``."""
    return [need_of_table(core, Level.WRITE, question.table_id)]


def need_of_table(core: "Core", level: Level, table_id: bytes) -> Need:
    """Return the need for a table by its id; none if it is unknown, which the node says itself."""
    settings = core.registry.live(table_id)
    return NOTHING if settings is None else Need(level, settings.name)


def need_to_create(core: "Core", name: str) -> Need:
    """Return what it needs to ask for a table of this name.

    A table that is there stays as it is, whatever was asked for: programs ask at each start.
    Whoever may write where followers note how far they are may also make that table.
    """
    if core.registry.by_name(name) is not None:
        return Need(Level.READ, name)
    return Need(Level.WRITE if name in (CONSUMERS, LEGACY_CONSUMERS) else Level.ADMIN, name)


class Question(NamedTuple):
    """The method that answers one kind of question, and the checks that come before it."""

    take: Callable[[ClientPort, Any], None]  # may raise ``Refused``
    needs: Needs = owners
    is_counted: bool = False  # by the limits of users and tables
    is_change: bool = False  # the log names who has asked
