"""The times that the checkers allow a cluster after its faults are healed.

They suffice for the default durations. Where a scaled duration can use one up, the checker passes
it through ``Plan.stretched``. Work whose amount depends on the plan has no such time, and must only
keep advancing (``progress.py``).
"""

from typing import Final

from kvorum.simulator.plans.plan import SECOND

# The wait after all faults are healed and all data in flight has arrived.
SETTLE_US: Final = 2 * SECOND
# The time that nodes are given to learn which members are up, and to catch up on tombstone removal
# rounds. A node without a direct connection to a paused member keeps forwarding requests to that
# member until gossip reports the member dead, which takes up to four seconds.
FAILURE_DETECTION_US: Final = 5 * SECOND
# A single request, or the restart of a node, must complete within this time.
COMPLETION_TIMEOUT_US: Final = 60 * SECOND
