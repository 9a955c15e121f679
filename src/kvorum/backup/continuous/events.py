"""The events that the backup service reports to its operator."""

from datetime import timedelta

from kvorum.backup.continuous.log_file import Verdict
from kvorum.backup.continuous.losses import DataLoss
from kvorum.backup.continuous.periods import GapCause
from kvorum.backup.formats.manifest import Manifest
from kvorum.backup.stores.location import BackupPath
from kvorum.errors import KvorumError


class ServiceEvents:
    """Ignores all events. The methods of a subclass may be called from any thread."""

    def on_nodes_without_log(self, cause: GapCause, nodes: tuple[str, ...]) -> None:
        """Some nodes will always count as missing, but too few to prevent restore points."""

    def on_base(self, path: BackupPath, manifest: Manifest) -> None:
        """A base backup has finished."""

    def on_repair(self, problems: list[str]) -> None:
        """A base backup copies some leaves again, because the previous backup has them damaged."""

    def on_coverage(self, verdict: Verdict) -> None:
        """The newest saved point is the first of a gap, or the first after one."""

    def on_data_loss(self, loss: DataLoss) -> None:
        """The cluster has lost data. This is repeated now and then until the loss is accepted."""

    def on_wrong_clock(self, lead: timedelta) -> None:
        """The service's clock is ahead of the cluster's or, if ``lead`` is negative, behind it."""

    def on_clock_jump(self, lead: timedelta) -> None:
        """The clocks of the service and the cluster have jumped ahead, which delays pruning."""

    def on_pruned(self, backups: int) -> None:
        """Expired backups were removed."""

    def on_failure(self, error: KvorumError) -> None:
        """Something has failed that the service will retry or work around."""
