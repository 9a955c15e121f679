"""Tells users what the emulator has done to their calls, in the log and in test reports."""

from typing import Final

import msgspec
import structlog

from kvorum.protocol.environment import Environment

KEPT_MAX: Final = 100
LOG_INTERVAL_US: Final = 5_000_000  # The same explanation is logged at most this often.


class Explanation(msgspec.Struct):
    """Something that the emulator did on purpose, and how a program should handle it."""

    cause: str  # The name of a behavior of strict mode, or "fault".
    text: str
    count: int = 0


class Explanations:
    """The latest distinct explanations."""

    def __init__(self, env: Environment) -> None:
        self._env = env
        # Each explanation and the time until which it is not logged again, by its text.
        self._kept: dict[str, tuple[Explanation, int]] = {}

    def add(self, cause: str, text: str) -> None:
        now = self._env.now
        explanation, quiet_until = self._kept.pop(text, (Explanation(str(cause), text), now))
        explanation.count += 1
        if now >= quiet_until:
            quiet_until = now + LOG_INTERVAL_US
            structlog.get_logger("kvorum").warning("dynamodb_emulated", cause=str(cause), text=text)
        self._kept[text] = explanation, quiet_until
        if len(self._kept) > KEPT_MAX:
            del self._kept[next(iter(self._kept))]

    def recent(self) -> list[Explanation]:
        """Return the explanations, of which the last has occurred most recently."""
        return [explanation for explanation, _ in self._kept.values()]

    def clear(self) -> None:
        self._kept.clear()
