"""Tables of measurements, and the share of background work that the controller derives."""

import pytest

from kvorum.base.config import NodeConfig
from kvorum.protocol.background.share import (
    FULL_SHARE,
    Control,
    Interval,
    Limits,
    Window,
    after_first_request,
    after_interval,
    after_window,
    bottleneck_of,
    is_window_complete,
)
from kvorum.wire.messages import Bottleneck

MS = 1_000
SECOND = 1_000_000
LIMITS = Limits(minimum=50, moving=300, maximum=400, idle=FULL_SHARE, p90_target_us=5 * MS)
LIGHT_LOAD = Interval(9 * SECOND, 100 * MS, 100, 100, used=0, quiet_us=0, is_moving=False)
SATURATED = {"busy": 1000, "running": 1000, "used": 50}
NO_REQUESTS = {"quiet_us": SECOND}


@pytest.mark.parametrize(
    ("percents", "shares"),
    [
        ((5, 30, 40, 100), (50, 300, 400, 1000)),
        ((5, 90, 40, 100), (50, 400, 400, 1000)),
        ((20, 10, 40, 0), (200, 200, 400, 400)),
    ],
)
def test_limits_are_ordered_whatever_the_settings(percents, shares):
    names = [f"background_share_{name}_percent" for name in ("min", "moves", "max", "idle")]
    config = NodeConfig(background_latency_limit_ms=20, **dict(zip(names, percents, strict=True)))
    assert Limits.of(config) == (*shares, 5 * MS)


@pytest.mark.parametrize(
    ("before", "measured", "share"),
    [
        pytest.param(Control(50, 400), {}, 100, id="doubles while the loop has room"),
        pytest.param(Control(300, 400), {}, 400, id="stops at the maximum"),
        pytest.param(Control(100, 120), {}, 120, id="stops at the share that latency allows"),
        pytest.param(Control(200, 400), {"busy": 640}, 250, id="fills the loop"),
        pytest.param(Control(200, 400), {"busy": 800}, 200, id="keeps a full loop"),
        pytest.param(Control(200, 400), {"busy": 1000}, 160, id="relieves an overloaded loop"),
        pytest.param(Control(50, 400), SATURATED, 50, id="stops at the minimum"),
        pytest.param(Control(400, 400), {"elapsed_us": 2 * SECOND}, 50, id="new work"),
        pytest.param(Control(400, 400), {"elapsed_us": SECOND}, 400, id="short pause"),
        pytest.param(Control(50, 50), {"quiet_us": 499 * MS}, 50, id="not idle yet"),
        pytest.param(Control(50, 50), {"quiet_us": 500 * MS}, 1000, id="idle"),
        pytest.param(Control(1000, 90), {}, 90, id="no longer idle"),
    ],
)
def test_share_is_the_time_that_requests_leave_free(before, measured, share):
    after = after_interval(LIMITS, before, LIGHT_LOAD._replace(**measured))
    assert (after.share, after.is_guaranteed) == (share, False)


@pytest.mark.parametrize(
    ("before", "measured", "share", "is_guaranteed"),
    [
        pytest.param(50, SATURATED, 300, True, id="requests use the core"),
        pytest.param(50, SATURATED | {"running": 200}, 50, False, id="the node waits for a core"),
        pytest.param(50, SATURATED | {"used": 600}, 50, False, id="the work itself uses the core"),
        pytest.param(400, SATURATED, 320, False, id="the share is higher anyway"),
    ],
)
def test_move_has_a_higher_minimum_on_a_saturated_node(before, measured, share, is_guaranteed):
    interval = LIGHT_LOAD._replace(is_moving=True, **measured)
    after = after_interval(LIMITS, Control(before, 400), interval)
    assert (after.share, after.is_guaranteed) == (share, is_guaranteed)


def test_first_request_returns_to_the_share_that_latency_allows():
    assert after_first_request(Control(FULL_SHARE, 120)).share == 120


@pytest.mark.parametrize(
    ("share", "allowed", "usual_ms", "p90_ms", "is_being_filled", "expected"),
    [
        pytest.param(100, 100, 1, 0, False, 200, id="no requests"),
        pytest.param(100, 100, 1, 1, False, 200, id="at most doubles"),
        pytest.param(300, 300, 1, 1, False, 400, id="stops at the maximum"),
        pytest.param(100, 200, 1, 4, False, 250, id="approaches the target from below"),
        pytest.param(100, 200, 1, 5, False, 200, id="at the target"),
        pytest.param(400, 400, 1, 8, False, 250, id="approaches the target from above"),
        pytest.param(160, 400, 1, 8, False, 100, id="cuts the share that was in force"),
        pytest.param(1000, 400, 1, 8, False, 250, id="does not start from the idle share"),
        pytest.param(400, 400, 1, 90, False, 200, id="at most halves"),
        pytest.param(60, 60, 1, 90, False, 50, id="stops at the minimum"),
        pytest.param(400, 400, 45, 90, False, 400, id="requests are slow anyway"),
        pytest.param(400, 400, 1, 10, True, 400, id="node is being filled"),
    ],
)
def test_latency_scales_the_allowed_share(
    share, allowed, usual_ms, p90_ms, is_being_filled, expected
):
    before = Control(share, allowed, undisturbed_p90_us=usual_ms * MS)
    window = Window(500 * MS, p90_ms * MS, share, is_being_filled)
    assert after_window(LIMITS, before, window).latency_share == expected


@pytest.mark.parametrize(
    ("share", "used", "undisturbed_ms", "usual_ms", "p90_ms", "expected_ms"),
    [
        pytest.param(400, 400, 900, 4, 9, 4, id="work disturbs"),
        pytest.param(400, 400, 900, 0, 9, 0, id="work disturbs the first measurement"),
        pytest.param(400, 50, 500, 4, 9, 9, id="little work"),
        pytest.param(50, 400, 500, 4, 9, 9, id="minimum share"),
        pytest.param(50, 50, 0, 4, 9, 4, id="other nodes may still disturb"),
        pytest.param(50, 50, 0, 0, 9, 9, id="first measurement does not wait"),
        pytest.param(50, 50, 900, 4, 0, 4, id="no requests"),
        pytest.param(400, 400, 0, 9, 4, 4, id="slow requests have ended"),
        pytest.param(400, 400, 0, 9, 5, 9, id="requests are a little faster"),
    ],
)
def test_usual_latency_is_learned_without_background_work(
    share, used, undisturbed_ms, usual_ms, p90_ms, expected_ms
):
    before = Control(
        share, 400, undisturbed_p90_us=usual_ms * MS, undisturbed_us=undisturbed_ms * MS
    )
    after = after_window(LIMITS, before, Window(500 * MS, p90_ms * MS, used, False))
    assert after.undisturbed_p90_us == expected_ms * MS


@pytest.mark.parametrize(
    ("elapsed_ms", "samples", "is_complete"),
    [(499, 5000, False), (500, 50, True), (9_999, 49, False), (10_000, 0, True)],
)
def test_window_waits_for_enough_samples(elapsed_ms, samples, is_complete):
    assert is_window_complete(elapsed_ms * MS, samples) is is_complete


@pytest.mark.parametrize(
    ("before", "measured", "later_ms", "bottleneck"),
    [
        (Control(400, 400), {"used": 199}, 0, None),
        (Control(400, 400), {"used": 200}, 1_999, Bottleneck.SHARE),
        (Control(400, 400), {"used": 200}, 2_000, None),
        (Control(100, 100), {"used": 100}, 0, Bottleneck.LOAD),
        (Control(200, 400), {"busy": 900}, 0, Bottleneck.LOAD),
        (Control(1000, 400), NO_REQUESTS | {"used": 900}, 0, Bottleneck.CPU),
    ],
)
def test_bottleneck_is_reported_if_the_work_could_use_more(before, measured, later_ms, bottleneck):
    after = after_interval(LIMITS, before, LIGHT_LOAD._replace(**measured))
    assert bottleneck_of(LIMITS, after, LIGHT_LOAD.now + later_ms * MS) is bottleneck
