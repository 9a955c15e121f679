"""The rebalancing feature: combines Paxos, the controller, and reloading of the topology file.

A node without this feature applies every topology that it learns of, but never proposes one.

- **A dropped table** is moved like any other until its records have been deleted.
- **A restore** does not change the membership.
- **A change of the wall clock** has no effect, because topologies are ordered by epoch. Timestamps
  appear only in the topology history, for operators.
"""

from collections.abc import Mapping
from typing import Any

from kvorum.base.overrides import override
from kvorum.features.load.sizing import is_rebalancing
from kvorum.features.rebalancing.controller import RebalanceController
from kvorum.features.rebalancing.disk_losses import DiskLosses
from kvorum.features.rebalancing.forgetting import Forgetting
from kvorum.features.rebalancing.paxos import TopologyPaxos
from kvorum.features.rebalancing.topology_file_reload import EditedFile
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.feature import Feature, MessageHandler
from kvorum.protocol.request_handlers import RequestHandler
from kvorum.wire.messages import Message, StatusAnswer
from kvorum.wire.messages.membership_changes import (
    ForgetQuery,
    ForgetResponse,
    JoinQuery,
    MemberChange,
    MoveProgressQuery,
    MoveProgressReport,
    RecoverQuery,
    SpreadQuery,
    Survivors,
)
from kvorum.wire.messages.paxos import Accept, Accepted, Prepare, Promise


class Rebalancing(Feature):
    """Takes part in deciding who the members are and which partitions each of them owns."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self.paxos = TopologyPaxos(core)
        self.edited_file = EditedFile(core, core.initial_topology)
        self.controller = RebalanceController(core, self.paxos, self.edited_file)
        self.disk_losses = DiskLosses(core)
        self.forgetting = Forgetting(core, self.controller, self.disk_losses)

    @override
    def request_handlers(self) -> Mapping[type[Message], RequestHandler]:
        return {
            kind: RequestHandler(self._on_request)
            for kind in (JoinQuery, MemberChange, RecoverQuery, SpreadQuery)
        }

    @override
    def message_handlers(self) -> Mapping[type[Message], MessageHandler]:
        controller = self.controller
        return {
            **dict.fromkeys((Prepare, Promise, Accept, Accepted), self.paxos.on_message),
            ForgetQuery: self.forgetting.on_query,
            ForgetResponse: self._core.queries.on_response,
            Survivors: self.disk_losses.on_survivors,
            MoveProgressReport: controller.on_report,
            MoveProgressQuery: lambda member, query: MoveProgressReport(
                controller.liveness_report()
            ),
        }

    @override
    def on_topology(self, changed: list[int]) -> None:
        self.paxos.on_topology()
        self.edited_file.on_topology()
        self.disk_losses.on_topology()
        self.controller.on_topology(changed)

    @override
    def on_data_lost(self, partitions: list[int] | None) -> None:
        self.disk_losses.on_own_loss()

    @override
    def on_message_handled(self) -> None:
        self.paxos.vote_if_possible()
        self.controller.respond_to_chosen()

    @override
    def on_probe_interval(self) -> None:
        core = self._core
        core.background.is_moving = not core.ring.is_stable and is_rebalancing(
            core.ring.view, core.members.gone
        )
        self.controller.schedule_dead_check()
        self.disk_losses.on_probe_interval()
        self.forgetting.check()

    @property
    @override
    def has_pending_requests(self) -> bool:
        return self.controller.busy

    @override
    def describe(self, status: StatusAnswer) -> None:
        logs = self.controller.incoming_logs()
        status.partitions_coming = len(self.controller.incoming_partitions()) + len(logs)
        status.partitions_filled = len(self.controller.incoming_partitions(filled=True)) + sum(
            self._core.features_are_ready(number) for number in logs
        )
        status.partitions_kept = len(self.controller.draining_partitions())
        status.forget_obstacles = self.forgetting.obstacles
        status.irreplaceable = self.controller.irreplaceable_owners()

    def _on_request(self, client: ClientChannel, request: Any) -> None:
        self.controller.on_request(client, request)
        self._core.reconfiguration.apply_newest()
