"""The errors of requests to a DynamoDB endpoint."""

from typing import Final

from kvorum.errors import CommandFailed

NOT_FOUND: Final = "ResourceNotFoundException"
DENIED: Final = "AccessDeniedException"
# A write without a response may still be applied, and would then overwrite later writes. It is
# therefore repeated only after this time, which is twice the deadline of kvorum's batch writes.
IN_DOUBT_SECONDS: Final = 10.0


class RequestFailed(CommandFailed):
    """A request has failed for good. As in ``diff``, the exit code 1 is left for differences."""

    exit_code = 2

    def __init__(self, message: str, name: str = "") -> None:
        """``name`` is DynamoDB's name for the error, if the endpoint has responded with one."""
        super().__init__(message)
        self.name = name


class Stopped(Exception):
    """Ends a thread's work, because the command is stopping."""
