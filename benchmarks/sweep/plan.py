"""The parameters of a sweep, which the command passes to each worker."""

import msgspec


class Plan(msgspec.Struct, frozen=True):
    """What a worker measures."""

    group: str
    texts: tuple[str, ...]  # A row is measured if its name contains one of these.
    seconds: float
    records: int
    port: int
    is_quick: bool
    redis_port: int = 0
    redis_pids: tuple[int, ...] = ()
