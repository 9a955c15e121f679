"""The rebalancing feature: combines Paxos, the controller, and reloading of the topology file.

A node without this feature applies every topology that it learns of, but never proposes one.

- **A dropped table** is moved like any other until its records have been deleted.
- **A restore** does not change the membership.
- **A change of the wall clock** has no effect, because topologies are ordered by epoch. Timestamps
  appear only in the topology history, for operators.
"""

from collections.abc import Mapping
from typing import Any

from kvorum.features.rebalancing.controller import Planning
from kvorum.features.rebalancing.paxos import Decree
from kvorum.features.rebalancing.topology_file_reload import EditedFile
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientPort
from kvorum.protocol.feature import Feature, MessageHandler
from kvorum.protocol.request_handlers import RequestHandler
from kvorum.wire.messages import Message, StatusAnswer
from kvorum.wire.messages.membership_changes import (
    JoinQuery,
    MemberChange,
    RecoverQuery,
    WordQuery,
    WordTold,
)
from kvorum.wire.messages.paxos import Accept, Accepted, Prepare, Promise


class Moves(Feature):
    """Takes part in deciding who the members are and which partitions each of them owns."""

    __slots__ = ("_core", "decree", "edited_file", "planning")

    def __init__(self, core: Core) -> None:
        self._core = core
        self.decree = Decree(core)
        self.edited_file = EditedFile(core, core.initial_topology)
        self.planning = Planning(core, self.decree, self.edited_file)

    def request_handlers(self) -> Mapping[type[Message], RequestHandler]:
        return {
            kind: RequestHandler(self._on_question, is_change=True)
            for kind in (JoinQuery, MemberChange, RecoverQuery)
        }

    def message_handlers(self) -> Mapping[type[Message], MessageHandler]:
        planning = self.planning
        return {
            **dict.fromkeys((Prepare, Promise, Accept, Accepted), self.decree.on_message),
            WordTold: planning.on_word,
            WordQuery: lambda member, query: WordTold(planning.word()),
        }

    def on_topology(self, changed: list[int]) -> None:
        self.decree.on_topology()
        self.edited_file.on_topology()
        self.planning.on_topology(changed)

    def on_message_handled(self) -> None:
        self.planning.tell_made()

    def on_probe_interval(self) -> None:
        self.planning.look_after_dead()

    @property
    def has_pending_requests(self) -> bool:
        return self.planning.busy

    def describe(self, status: StatusAnswer) -> None:
        logs = self.planning.logs_coming()
        status.partitions_coming = len(self.planning.coming()) + len(logs)
        status.partitions_filled = len(self.planning.coming(filled=True)) + sum(
            self._core.features_are_ready(number) for number in logs
        )
        status.partitions_kept = len(self.planning.kept())

    def _on_question(self, client: ClientPort, question: Any) -> None:
        self.planning.on_question(client, question)
        self._core.reconfiguration.apply_newest()
