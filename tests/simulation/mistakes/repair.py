"""Deliberate mistakes in the repair of damaged files.

``tests/simulation/disks/test_repair.py`` shows that accident seeds catch each of them.
"""

from kvorum.protocol.health import repair, source_check
from kvorum.protocol.health.handover import Handover
from kvorum.protocol.health.survey import RefillSurvey
from kvorum.protocol.health.verdict import Files
from kvorum.storage import store
from tests.simulation.mistakes.core import Patch


def gives_up_the_last_replica_after_a_timeout(patch: Patch) -> None:
    def files(self: Handover) -> Files:
        store = self._core.store
        if store.failed:
            return Files.FAILED
        return Files.PARTLY_READABLE if store.buffer.damage else Files.READABLE

    patch.setattr(Handover, "files", property(files))
    patch.setattr(RefillSurvey, "_has_replicas", lambda self, responses, members: True)


def trusts_a_source_that_has_lost_its_data(patch: Patch) -> None:
    patch.setattr(source_check, "is_unharmed", lambda source, response: True)


def replays_an_old_log_over_a_newer_engine(patch: Patch) -> None:
    original = store.flushed_up_to
    patch.setattr(store, "flushed_up_to", lambda engine: (original(engine)[0], 0))
    patch.setattr(store, "_check_no_lost_flushes", lambda *_: None)


def deletes_the_old_files_before_the_refill_ends(patch: Patch) -> None:
    patch.setattr(repair, "is_refilled", lambda status: True)


def deletes_archived_files(patch: Patch) -> None:
    def delete(self: repair.Repair) -> None:
        for folder in self._files.folders(self.report.engine):
            for subfolder in (repair.ASIDE_FOLDER, repair.ARCHIVE_FOLDER):
                self._files.delete(folder, subfolder)

    patch.setattr(repair.Repair, "_delete_old_files", delete)
