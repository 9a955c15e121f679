"""Counts, sizes and durations as text for people."""

from typing import Final

# A replication lag below this limit is shown in tenths of a second.
PRECISE_LAG_BELOW_US: Final = 60_000_000


def plural(noun: str, number: int) -> str:
    """Return a regular noun in the form that fits the number."""
    return noun if number == 1 else f"{noun}s"


def counted(number: int, noun: str) -> str:
    """Return a number with its noun, such as "1 partition" or "1,024 partitions"."""
    return f"{number:,} {plural(noun, number)}"


def size_text(size: int) -> str:
    """Format a number of bytes, such as "1.5 KiB"."""
    scaled = float(size)
    for unit in ("B", "KiB", "MiB"):
        if scaled < 1024:
            return f"{scaled:.0f} {unit}" if unit == "B" else f"{scaled:.1f} {unit}"
        scaled /= 1024
    return f"{scaled:.1f} GiB"


def duration_text(microseconds: int) -> str:
    """Format a duration with at most two units, such as "3 min 5 s"."""
    seconds = microseconds // 1_000_000
    if seconds < 60:
        return f"{seconds} s"
    minutes, seconds = divmod(seconds, 60)
    if minutes < 60:
        return f"{minutes} min {seconds} s"
    hours, minutes = divmod(minutes, 60)
    return f"{hours} h {minutes} min" if hours < 48 else f"{hours // 24} d {hours % 24} h"


def lag_text(lag_us: int) -> str:
    """Format a replication lag. A negative lag is unknown."""
    if lag_us < 0:
        return "unknown"
    if lag_us >= PRECISE_LAG_BELOW_US:
        return duration_text(lag_us)
    return f"{-(-lag_us // 100_000) / 10:.1f} s"  # Rounded up, because the lag is an upper bound.


def rough_duration_text(seconds: float) -> str:
    """Format a rough estimate of a duration."""
    if seconds < 10:
        return "a few seconds"
    if seconds < 90:
        return f"about {round(seconds, -1):.0f} seconds"
    if seconds < 5400:
        return f"about {seconds / 60:.0f} minutes"
    return f"about {seconds / 3600:.0f} hours"
