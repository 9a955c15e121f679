"""Finds out whether an HTTP client is still waiting, after the node has stalled.

While a process is stopped, the kernel still accepts connections and buffers their requests. A
client that times out closes its connection, and may write a newer value through another node. Its
buffered request must then not run.

The end of the input does not tell such a client from one that has only half-closed its connection.
But a closed socket responds to data with a reset, after which the next write fails and closes the
connection. The check therefore sends the first two bytes of the response early, one at a time.
Every response begins with the same bytes, so a waiting client sees nothing unusual.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from kvorum.api.http.connection import HttpConnection

POLL_SECONDS: Final = 0.002
RESET_WAIT_SECONDS: Final = 0.5  # More than a round trip to a distant client.
# After a longer stall, a firewall may have forgotten a closed connection, so that no reset comes.
PROBED_STALL_MAX_US: Final = 30_000_000


class LivenessCheck:
    """One check of a connection. It calls ``on_client_alive``, unless the connection closes."""

    def __init__(self, connection: "HttpConnection") -> None:
        self._connection = connection
        self._pauses = self._run(connection.driver.stall_us)
        self._continue()

    def _continue(self) -> None:
        connection = self._connection
        transport = connection.transport
        if connection.closed or transport is None or transport.is_closing():
            return
        connection.driver.begin()
        seconds = next(self._pauses, None)
        if seconds is not None:
            connection.driver.loop.call_later(seconds, self._continue)

    def _run(self, stall_us: int) -> Iterator[float]:
        """Run the check, and yield the length of each pause."""
        connection = self._connection
        # The event loop reads the sockets at least once between two timers.
        yield from (POLL_SECONDS, POLL_SECONDS)
        if connection.has_eof and stall_us > PROBED_STALL_MAX_US:
            connection.abort()
            return
        if connection.has_eof or connection.may_have_unread_input:
            connection.send_byte_early()
            yield RESET_WAIT_SECONDS
            connection.send_byte_early()
            yield from (POLL_SECONDS, POLL_SECONDS)
        connection.on_client_alive()
