"""Records how far the log has reached, outside its folder, so that a missing end is noticed.

The service records each log file before it reports any of that file's times as restorable.
"""

from typing import Final

from kvorum.backup.formats.index_file import compress_with_checksum, read_checked
from kvorum.backup.stores.location import BackupPath
from kvorum.backup.stores.store import Store

FILE: Final = "kvorum-backup.log-end"


def record_log_end(store: Store, last_file: int) -> None:
    store.replace(FILE, compress_with_checksum(b"%d" % last_file))


def recorded_log_end(location: BackupPath) -> int:
    """Return the number of a log file that was saved, or 0. Raises ``BackupDamaged``."""
    return int(read_checked(location / FILE)) if (location / FILE).is_file() else 0
