"""The error of a local node. It has its own module, so that commands can import it quickly."""

from kvorum.base.terminal_text import Multiline
from kvorum.errors import InUse, KvorumError, SettingsInvalid


class NodeFailed(KvorumError):
    """A node of a local cluster failed to start. The message ends with the tail of its log."""

    def __init__(self, message: str, exit_code: int = KvorumError.exit_code) -> None:
        """Keep the node's ``exit_code`` only if it reports a usage error or a resource in use."""
        super().__init__(Multiline(message))
        is_kept = exit_code in (SettingsInvalid.exit_code, InUse.exit_code)
        self.exit_code = exit_code if is_kept else KvorumError.exit_code
