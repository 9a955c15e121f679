"""Reports the failure of a file operation as one of kvorum's errors."""

import contextlib
from collections.abc import Iterator

from kvorum.errors import KvorumError, SettingsInvalid


@contextlib.contextmanager
def using(file: object, failure: type[KvorumError] = SettingsInvalid) -> Iterator[None]:
    """Turn an ``OSError`` inside the block into ``failure``, naming the file and the reason."""
    try:
        yield
    except OSError as error:
        raise failure(f"{file}: {error.strerror}") from None
