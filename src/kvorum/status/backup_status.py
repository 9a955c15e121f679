"""The latest restorable time of a cluster, for the status and the admin page."""

from typing import Final

import msgspec

from kvorum.client.inspection_results import Statuses, answers_in

# A latest restorable time of this age is shown as a warning. The alert has the same limit.
RESTORABLE_AGE_SECONDS_MAX: Final = 300


class Restorable(msgspec.Struct, forbid_unknown_fields=True):
    """What a continuous backup can restore, apart from gaps. Times are seconds since 1970."""

    earliest: int
    latest: int  # Both times are 0 if nothing can be restored yet.
    due: int  # When ``latest`` will count as too old.


def restorable_of(statuses: Statuses) -> Restorable | None:
    """Return the latest period that any node knows of, or None without a continuous backup."""
    periods = [node.restorable for node in answers_in(statuses).values() if node.restorable]
    if not periods:
        return None
    period = max(periods, key=lambda each: each.latest)
    return Restorable(period.earliest, period.latest, period.latest + RESTORABLE_AGE_SECONDS_MAX)
