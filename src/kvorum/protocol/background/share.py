"""Decides which share of a node's time background work may use (Dynamo paper, section 6.5).

This is a pure controller: each function takes the previous ``Control`` and new measurements, and
returns the next ``Control``. ``scheduler.py`` takes the measurements and runs the work.
Shares are in thousandths of the node's time, and times in microseconds.

Beside requests, the share starts at its minimum and doubles ten times a second, for as long as the
work does not make requests queue up:

- **For the event loop** (``after_interval``). A request waits for at most one short step, unless
  the loop is nearly always busy. The work may therefore fill the loop's time up to ``BUSY_MAX``.
  Waiting for a core within an iteration counts as busy, so the share also shrinks on an overloaded
  machine.
- **For a disk, the network or a peer** (``after_window``). These queues show only in the latency of
  requests. Its 99th percentile should stay below half of ``background_latency_limit_ms``, because
  the node sees only part of the latency that a client sees. That percentile is too noisy to steer
  by, so the controller holds the 90th percentile at half of that again.

The settings ``background_share_*`` bound the result. The maximum is higher while the node serves no
get or put. The minimum is higher while partitions move and requests keep the node busy, because
only the completion of a join can relieve a saturated cluster.
"""

from typing import Final, NamedTuple

from kvorum.base.config import NodeConfig
from kvorum.wire.messages import Bottleneck

FULL_SHARE: Final = 1_000
# Requests and background work together may keep the event loop busy for this share of the time.
BUSY_MAX: Final = 800
INTERVAL_US: Final = 100_000  # The time between two adjustments of the share.
# The time over which requests are observed. A node that has had none for this long is idle.
WINDOW_US: Final = 500_000
# A window is extended until it has this many latencies, or has reached the maximum length.
SAMPLES_MIN: Final = 50
WINDOW_MAX_US: Final = 10_000_000


class Limits(NamedTuple):
    """The settings, as shares. ``minimum <= moving <= maximum <= idle``."""

    minimum: int
    moving: int
    maximum: int
    idle: int
    p90_target_us: int

    @classmethod
    def of(cls, config: NodeConfig) -> "Limits":
        minimum = config.background_share_min_percent * FULL_SHARE // 100
        maximum = config.background_share_max_percent * FULL_SHARE // 100
        moving = config.background_share_moves_percent * FULL_SHARE // 100
        idle = config.background_share_idle_percent * FULL_SHARE // 100
        target_us = config.background_latency_limit_ms * 1000 // 4
        moving = max(min(moving, maximum), minimum)
        return cls(minimum, moving, maximum, max(idle, maximum), target_us)


class Control(NamedTuple):
    """The controller's result, and all that it remembers."""

    share: int
    latency_share: int  # The largest share that the latency of requests allows.
    # Whether the share is the minimum of a move, which the work must get even in long iterations.
    is_guaranteed: bool = False
    # When a larger share would last have been used, or -1. See ``bottleneck_of``.
    limited_at: int = -1
    # The 90th percentile of the last window with hardly any background work, or 0 if it is unknown.
    undisturbed_p90_us: int = 0
    undisturbed_us: int = 2 * WINDOW_US  # For how long there has been hardly any background work.


class Interval(NamedTuple):
    """The measurements since the last adjustment. ``busy``, ``running`` and ``used`` are shares."""

    now: int
    elapsed_us: int
    busy: int  # The event loop's iterations, including their waits for a core.
    running: int  # The same without the waits.
    used: int  # The background work.
    quiet_us: int  # The time since the last request, which may precede the interval.
    is_moving: bool


class Window(NamedTuple):
    """The measurements of the requests in one window."""

    elapsed_us: int
    p90_us: int  # 0 if there were no requests.
    used: int
    is_being_filled: bool  # Whether the node has received records in bulk.


def is_window_complete(elapsed_us: int, samples: int) -> bool:
    return elapsed_us >= (WINDOW_US if samples >= SAMPLES_MIN else WINDOW_MAX_US)


def after_interval(limits: Limits, control: Control, interval: Interval) -> Control:
    """Set the share to the time that requests have left free."""
    # The wait for a core does not count here, because the move itself may have caused it.
    is_saturated = 2 * (interval.running - interval.used) > FULL_SHARE
    minimum = limits.moving if interval.is_moving and is_saturated else limits.minimum
    if interval.quiet_us >= WINDOW_US:
        share = limits.idle
    elif interval.elapsed_us > 2 * WINDOW_US:
        share = minimum  # New work begins, and its effect on requests is unknown.
    else:
        # Scaling also accounts for the time that the work takes without being charged for it.
        scaled = control.share * BUSY_MAX // max(interval.busy, BUSY_MAX // 2)
        share = max(min(scaled, control.latency_share), minimum)
    was_limited = 2 * interval.used >= control.share or interval.busy >= BUSY_MAX
    return control._replace(
        share=share,
        is_guaranteed=share == minimum > limits.minimum,
        limited_at=interval.now if was_limited else control.limited_at,
    )


def after_first_request(control: Control) -> Control:
    """End the share of an idle node, without waiting for the end of the interval."""
    return control._replace(share=control.latency_share)


def after_window(limits: Limits, control: Control, window: Window) -> Control:
    """Scale the share that the latency allows by the ratio of the tolerated to the actual latency.

    Twice the undisturbed latency is always tolerated. Requests that are slow anyway thus do not
    reduce the share, because that would not help them.
    """
    p90_us, usual_us = window.p90_us, control.undisturbed_p90_us
    is_disturbed = min(window.used, control.share) > limits.minimum
    undisturbed_us = 0 if is_disturbed else control.undisturbed_us + window.elapsed_us
    # The other nodes' work delays requests too, and they need time to reduce their shares.
    is_settled = undisturbed_us >= 2 * WINDOW_US or not (is_disturbed or usual_us)
    if p90_us and (is_settled or 2 * p90_us < usual_us):
        usual_us = p90_us
    # Records arrive in bursts at a node that is being filled, and delay only its own requests.
    tolerated_us = max(limits.p90_target_us * (2 if window.is_being_filled else 1), 2 * usual_us)
    share = control.latency_share
    if p90_us > tolerated_us:
        share = min(control.share, limits.maximum)
    share = min(max(share * tolerated_us // max(p90_us, 1), share // 2), 2 * share)
    return control._replace(
        latency_share=min(max(share, limits.minimum), limits.maximum),
        undisturbed_p90_us=usual_us,
        undisturbed_us=undisturbed_us,
    )


def bottleneck_of(limits: Limits, control: Control, now: int) -> Bottleneck | None:
    """Return what bounds the share, if the work could have used more in the last two seconds."""
    if control.limited_at < 0 or now - control.limited_at >= 4 * WINDOW_US:
        return None
    if control.share < limits.maximum:
        return Bottleneck.LOAD
    return Bottleneck.CPU if control.share == FULL_SHARE else Bottleneck.SHARE
