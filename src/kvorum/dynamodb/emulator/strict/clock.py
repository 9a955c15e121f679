"""The clock by which the behaviors of strict mode end."""

from kvorum.protocol.environment import Environment


class Clock:
    """The node's monotonic clock, which is stopped during a trial (see ``emulator/trial.py``)."""

    def __init__(self, env: Environment) -> None:
        self._env = env
        self.is_stopped = False

    @property
    def now(self) -> int:
        return 0 if self.is_stopped else self._env.now
