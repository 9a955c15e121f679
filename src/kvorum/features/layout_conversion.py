"""Chooses the layout of a node's records, and converts them in the background.

``storage/layout.py`` describes the layouts. The identity file names the layout that the store is to
have, and this feature hands steps to the committing thread until the engine agrees with it. A
conversion therefore survives restarts, and a second request reverses it at any point.

**The identity file keeps earlier releases out.** It gets format 3 before the first record moves. It
returns to its old format only when every record is back, and the write-ahead log has no entry that
those releases would misread.

**A new store follows its cluster.** It adopts the layout of the first member that has one, and
members of earlier releases have the ring layout. If all members are new, the cluster is new, and
gets ``NEW_CLUSTER_LAYOUT``. The layout is not part of the topology, because earlier clients refuse
unknown fields there.

The layout is local to a node. Dropped tables, moved partitions, regions, backups and clocks do not
affect a conversion.
"""

from collections.abc import Mapping
from typing import Final

from kvorum.base.overrides import override
from kvorum.base.thresholds import FLUSH_CHUNK_RECORDS
from kvorum.errors import BadRequest, Overloaded
from kvorum.protocol.background.scheduler import RECORD_READ, Task
from kvorum.protocol.core import Core
from kvorum.protocol.disk.space import Write
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.feature import Feature
from kvorum.protocol.health.conditions import Condition
from kvorum.protocol.request_handlers import RequestHandler
from kvorum.storage.identity import FORMAT_WITH_LAYOUT
from kvorum.storage.layout import STEP_BYTES, ConversionStep
from kvorum.storage.stored_keys import NEW_CLUSTER_LAYOUT, Layout
from kvorum.wire.codec import encode
from kvorum.wire.messages import Message, StatusAnswer
from kvorum.wire.messages.layout import LayoutChange, LayoutChangeAccepted

RECORD_MOVED: Final = 2 * RECORD_READ  # The cost of a record, if no CPU time is measured.


class _Steps(Task):
    """Requests one step at a time, and charges its CPU time to the background budget."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self.error = ""  # Why the last attempt to make progress has failed.

    @property
    def has_rows_to_move(self) -> bool:
        store = self._core.store
        return (
            not store.buffer.layout.is_converted(store.identity.layout is Layout.TABLE)
            or store.buffer.conversion_step is not None
        )

    @property
    def is_converting(self) -> bool:
        identity = self._core.store.identity
        is_guarded = identity.format == FORMAT_WITH_LAYOUT
        return self.has_rows_to_move or is_guarded != (identity.layout is Layout.TABLE)

    @property
    def _kind(self) -> Write:
        is_copying = self._core.space.meter.compaction_reserve and self.has_rows_to_move
        return Write.COPYING_CONVERSION if is_copying else Write.CONVERSION

    @property
    def obstacle(self) -> str:
        """Why no records may move now, or empty if they may."""
        core = self._core
        if core.refills.has_damaged_files:
            return "its files are damaged"
        if core.space.refuses(self._kind):
            if self._kind is Write.COPYING_CONVERSION and core.space.meter.awaits_compaction:
                return "it is waiting for a compaction, and will then continue by itself"
            return "it is waiting for disk space; if that lasts, delete data or enlarge the disk"
        has_fault = core.conditions.has(Condition.STORAGE_FAULT)
        return "its storage accepts no writes" if has_fault else ""

    @override
    def work_for(self, allowance: int) -> int:
        store = self._core.store
        buffer = store.buffer
        if buffer.conversion_step is not None or not self.is_converting or self.obstacle:
            return 0
        # The size of a step is only known afterwards. The next probe interval repeats a refusal.
        if not self._core.space.admit(self._kind, 0):
            return 0
        if buffer.has_table_drops:
            # Dropped records that moved before the flush would escape the drop.
            buffer.flush_requested = buffer.flush_requested or buffer.frozen is None
        elif self.has_rows_to_move:
            is_by_table = store.identity.layout is Layout.TABLE
            limit = FLUSH_CHUNK_RECORDS.value
            buffer.conversion_step = ConversionStep(is_by_table, limit, self._on_step_done)
        elif buffer.log is not None and not buffer.log.has_obsolete_segments:
            try:
                store.admit_earlier_releases()
            except OSError as error:
                self.error = str(error)
            else:
                self._on_progress()
        return 0

    def _on_step_done(self) -> None:
        core = self._core
        step, core.store.buffer.conversion_step = core.store.buffer.conversion_step, None
        assert step is not None
        core.background.charge(step.cpu_us or step.moved * RECORD_MOVED)
        core.space.on_converted(STEP_BYTES if step.moved else 0)
        if step.error:
            self.error = step.error  # The next probe interval repeats the step.
        else:
            self._on_progress()

    def _on_progress(self) -> None:
        core, self.error = self._core, ""
        if self.is_converting:
            core.background.wake(self)
        else:
            core.env.report("layout_converted", layout=core.store.identity.layout.value)


class LayoutConversion(Feature):
    """The layout of one node's records."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._steps = _Steps(core)

    @override
    def request_handlers(self) -> Mapping[type[Message], RequestHandler]:
        return {LayoutChange: RequestHandler(self._on_change)}

    def _on_change(self, client: ClientChannel, request: LayoutChange) -> None:
        if request.layout not in (Layout.TABLE, Layout.RING):
            raise BadRequest(f"the layout must be 'table' or 'ring', not {request.layout[:40]!r}")
        try:
            self.convert_to(Layout(request.layout))
        except OSError as error:
            raise Overloaded(
                f"the node cannot write to its disk ({error}); correct that and try again"
            ) from error
        client.send(encode(LayoutChangeAccepted(request.request)))

    def convert_to(self, layout: Layout) -> None:
        """Start a conversion, unless the node keeps its data in memory. Raises `OSError`."""
        store = self._core.store
        if not store.volatile and store.identity.layout is not layout:
            store.set_layout(layout)
            if self._steps.is_converting:
                self._core.env.report("layout_chosen", layout=layout.value)
            self._resume()

    def _resume(self) -> None:
        if self._steps.is_converting:
            self._core.background.wake(self._steps)

    def _follow_cluster(self) -> None:
        core = self._core
        if core.store.volatile or core.store.identity.layout is not Layout.UNDECIDED:
            return
        announced = [core.peer_features.layout_of(link.peer) for link in core.env.permanent_links]
        try:
            if Layout.RING in announced:
                self.convert_to(Layout.RING)
            elif Layout.TABLE in announced:
                self.convert_to(Layout.TABLE)
            elif all(one == Layout.UNDECIDED for one in announced):
                self.convert_to(NEW_CLUSTER_LAYOUT)
        except OSError as error:  # The next probe interval tries again.
            core.env.report("identity_not_saved", error=str(error))

    @override
    def on_connected(self, member: int) -> None:
        self._follow_cluster()

    @override
    def on_probe_interval(self) -> None:
        self._follow_cluster()
        self._resume()

    @override
    def describe(self, status: StatusAnswer) -> None:
        store, steps = self._core.store, self._steps
        if store.volatile:
            return
        status.layout = store.identity.layout.value
        if steps.is_converting:
            is_by_table = store.identity.layout is Layout.TABLE
            status.converted_percent = min(store.buffer.layout.converted_percent(is_by_table), 99)
            status.conversion_obstacle = steps.obstacle or steps.error
