"""What a session asks nodes by itself: the ids of tables, and any newer topology.

Users name a table, and nodes want its id. The first request for a name asks a node for the id; the
others wait for that answer.

Nodes say which epoch of the topology they have when they greet, and whenever there is a new one.
The topology itself is asked for, at most once a second: it is large, and a node that joins makes
several each second.
"""

from __future__ import annotations

from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Final

from kvorum.client.ops.control_requests import Ask, ask_table, ask_topology
from kvorum.client.ops.requests import Put, Request
from kvorum.errors import UnknownTable
from kvorum.model.cluster.topology import decode_topology
from kvorum.model.quorum import Resolution
from kvorum.model.tables import DEFAULT_TABLE, DEFAULT_TABLE_ID
from kvorum.wire.codec import ClientAnswer
from kvorum.wire.messages import TableAnswer, TableDrop, TableQuery, TableSet, TopologyAnswer
from kvorum.wire.messages.membership_changes import JoinAnswer, MemberChanged

if TYPE_CHECKING:
    from kvorum.client.core.session import Session

LEADER_PATIENCE: Final = 1_000_000
PART_AGAIN: Final = 50_000
ASK_AGAIN: Final = 1_000_000  # Meanwhile former owners pass requests on.
# Clients of one process share the newest one.
_decode: Final = lru_cache(maxsize=1)(decode_topology)


class TableNames:
    """The names that one client knows, and the requests that wait for others."""

    __slots__ = ("_atomic", "_session", "_waiting", "ids")

    def __init__(self, session: Session) -> None:
        self._session = session
        self.ids: dict[str, bytes] = {DEFAULT_TABLE: DEFAULT_TABLE_ID, "": b""}
        self._atomic = session.routes.atomic  # ids of the atomic tables among them
        self._waiting: dict[str, list[Request[Any]]] = {}

    def resolve(self, request: Request[Any]) -> bool:
        """Give a request the id of its table; return False if it has to wait for that."""
        table_id = self.ids.get(request.table)
        if table_id is None:
            self._ask_for_table(request)
            return False
        request.table_id = table_id
        if table_id in self._atomic and isinstance(request, Put):
            # Whoever leads knows the puts that are written. But a refusal is certain only if no
            # other node has the put, so one that is heard has time to find the next leader.
            request.repeatable = True
            request.patience = LEADER_PATIENCE
        return True

    def learn_from(self, answer: ClientAnswer) -> None:
        """Learn from an answer, if it has tables."""
        if not isinstance(answer, TableAnswer):
            return
        for entry in sorted(answer.tables, key=lambda entry: entry.id, reverse=True):
            # Where two carry one name, every node means the one of the lowest id.
            if entry.dropped:
                self.ids.pop(entry.name, None)
            else:
                self.ids[entry.name] = entry.id
                if entry.resolution == Resolution.ATOMIC:
                    self._atomic[entry.id] = None

    def on_passed_on(self, request: Request[Any], member: int) -> None:
        """Note who leads, if a request for an atomic table was passed on to the member."""
        if request.table_id in self._atomic:
            self._session.routes.learn_leader(request, member)

    def _ask_for_table(self, request: Request[Any]) -> None:
        waiting = self._waiting.get(request.table)
        if waiting is not None:
            waiting.append(request)
            return
        self._waiting[request.table] = [request]
        question = ask_table(request.table)
        question.tried = list(request.tried)
        question.on_done = partial(self._on_answer, request.table, question)
        self._session.submit(question)

    def _on_answer(self, name: str, question: Ask[TableAnswer]) -> None:
        """Go on with what waited for the id of this name."""
        waiting = self._waiting.pop(name, [])
        error = question.error
        if error is None and name not in self.ids:
            error = UnknownTable(f"there is no table {name!r}")
        for request in waiting:
            if request.done:
                continue
            if error is None:
                self._session.dispatch(request)
            else:
                self._session.conclude(request, error)

    def forget_waiting(self) -> None:
        """Wait for no name any more; the requests are sent anew, and ask again."""
        self._waiting = {}

    def may_ask_again(self, request: Request[Any]) -> bool:
        """Return whether to ask another node, once: its table may be new, or created again."""
        if request.table_asked or request.doubtful:
            return False
        request.table_asked = True
        if request.table and request.table != DEFAULT_TABLE:
            self.ids.pop(request.table, None)
            request.table_id = b""
            return True
        names_a_table = isinstance(request, Ask) and isinstance(
            request.question, TableQuery | TableSet | TableDrop
        )
        session = self._session
        return names_a_table and session.routes.choose(request, session.shell.now) is not None


class TopologyUpdates:
    """The newest epoch that one client has heard of, and its question for that topology."""

    __slots__ = ("_asked_at", "_newest_epoch", "_parts", "_question", "_session")

    def __init__(self, session: Session) -> None:
        self._session = session
        self._newest_epoch = 0
        self._asked_at = -ASK_AGAIN
        self._question: Ask[TopologyAnswer] | None = None
        self._parts = False  # nodes may be connected whose region was given up

    def make_question(self) -> Ask[TopologyAnswer]:
        """Return the question for the topology; until it is answered, no other is needed."""
        self._asked_at = self._session.shell.now
        self._question = ask_topology()
        return self._question

    def hear_of(self, epoch: int) -> None:
        """Take note of an epoch that a node has."""
        self._newest_epoch = max(self._newest_epoch, epoch)
        self.refresh()

    def on_welcome(self, epoch: int) -> None:
        """Take note of the epoch of a node that has just greeted, and do not wait to ask for it.

        Members may be at other addresses.
        """
        self._asked_at = -ASK_AGAIN
        self.hear_of(epoch)

    def learn_from(self, message: ClientAnswer) -> None:
        """Learn from an answer, if it has a topology or an epoch."""
        if isinstance(message, TopologyAnswer | JoinAnswer):
            routes = self._session.routes
            before = routes.removals
            routes.learn(_decode(message.document))
            self.refresh()
            if routes.removals != before:
                self._parts = True  # Not now: this very connection may end, too.
                self._session.wake_by(self._session.shell.now)
        elif isinstance(message, MemberChanged):
            self.hear_of(message.epoch)

    def advance(self) -> None:
        """Close connections that the newest topology has made useless; ask for a newer one."""
        if self._parts:
            self._parts = self._session.leave_given_up()
            if self._parts:
                self._session.wake_by(self._session.shell.now + PART_AGAIN)
        self.refresh()

    def refresh(self) -> None:
        """Ask for the topology if there is a newer one, unless that is under way."""
        session = self._session
        if self._newest_epoch <= session.routes.epoch:
            return
        now = session.shell.now
        due = self._asked_at + ASK_AGAIN
        if now < due and session.routes.epoch:
            session.wake_by(due)
        elif self._question is None or self._question.done:
            session.submit(self.make_question())
