"""The jobs of the sweep. Each module is one group, with a generator ``pairs(lab)``.

A pair is measured before its generator continues, so a job may refer to loop variables. Any row can
be selected alone, so a job that needs data must write it in its ``setup``.
"""

from typing import Final

# These groups make one call at a time, on a cluster with the default settings.
INTERFACES: Final = (
    "python", "asyncio", "http", "dynamodb", "feeds", "web", "cli", "backup", "start", "pytest",
)  # fmt: skip
# These groups repeat common calls under other conditions. They have a summary of their own.
CONDITIONS: Final = ("expiry", "tls", "waiting", "concurrent")
GROUPS: Final = (*INTERFACES, *CONDITIONS)
WITH_REDIS: Final = ("python", "asyncio", "feeds", "web", "expiry", "waiting", "concurrent")
