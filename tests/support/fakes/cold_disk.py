"""A slow disk under a write buffer, whose reads in threads finish when the test says so."""

from collections.abc import Callable

from kvorum.storage.flush import drain
from kvorum.storage.prefetch import OnRead, Prefetcher
from kvorum.storage.write_buffer import WriteBuffer


class ColdDisk:
    """Flushes the buffer and makes it cold, by default for as long as possible."""

    def __init__(self, buffer: WriteBuffer, waits: int = 4) -> None:
        assert drain(buffer)
        self.reads: list[tuple[Callable[[], object], OnRead]] = []
        self.prefetcher = buffer.prefetcher = Prefetcher(
            buffer, lambda *job: self.reads.append(job)
        )
        for _ in range(waits):
            self.prefetcher.on_disk_wait()

    def finish(self, index: int = 0, has_waited: bool = True) -> None:
        read, on_read = self.reads.pop(index)
        on_read(read(), has_waited)
