"""Validation of node settings: the defaults are valid, and errors name the invalid setting."""

from typing import Any, get_type_hints

import msgspec
import pytest

from kvorum.base.config import MEANINGS, NodeConfig, check_config
from kvorum.errors import SettingsInvalid
from kvorum.model.table_options import MAX_RECORD_BYTES
from kvorum.wire.batch_client import RESPONSE_BYTES_MAX

hints = get_type_hints(NodeConfig)
HINT_BYTES = ("hint_bytes_max", "hint_bytes_per_peer_max")
INVALID_ORIGINS = (
    "localhost:3000",
    "http://localhost:3000/",
    "http://a,http://b",
    "**",
    "http://a\n",
)
MAY_BE_ZERO = (
    "sort_key_bytes_max",
    *HINT_BYTES,
    "replace_after_s",
    "refills_per_day_max",
    "forget_after_s",
    "disk_reserve_bytes",
    "stop_drain_ms",
)


@pytest.mark.parametrize(
    "name", [name for name in MEANINGS if name not in MAY_BE_ZERO and hints[name] is int]
)
def test_zero_or_negative_setting_is_rejected(name: str) -> None:
    for wrong in (0, -1):
        with pytest.raises(SettingsInvalid, match=f"{name} must be above 0, not {wrong}"):
            check_config(NodeConfig(**{name: wrong}))


@pytest.mark.parametrize(
    ("choices", "text"),
    [
        *(({name: -1}, f"{name} must not be negative") for name in MAY_BE_ZERO),
        ({"sort_key_bytes_max": 1025}, "at most 1024"),
        ({"partition_key_bytes_max": 65_536}, "at most 65535"),
        ({"value_bytes_max": (256 << 20) + 1}, "256 MiB"),
        ({"peer_queue_bytes_max": (32 << 20) - 1}, "at least twice value_bytes_max"),
        ({"batch_bytes_max": 64 << 20}, "batch_bytes_max must be at most 34603008"),
        ({"reconnect_first_ms": 2_001}, "at least reconnect_first_ms"),
        ({"background_share_max_percent": 91}, "must be at most 90"),
        ({"background_share_idle_percent": 101}, "must be at most 100"),
        ({"background_share_min_percent": 41}, "at least background_share_min_percent"),
        ({"probe_interval_ms": 1_667}, "at least 3 times probe_interval_ms"),
        ({"probe_timeout_ms": 251}, "at least twice probe_timeout_ms"),
        ({"gossip_bytes_max": 299}, "gossip_bytes_max must be at least 300"),
        *(({"dynamodb_cors_origin": wrong}, "without a path") for wrong in INVALID_ORIGINS),
        *(
            ({"http_cors_origins": f"http://localhost:3000, {wrong}"}, "without a path")
            for wrong in (
                "https://shop.example/",
                "shop.example",
                "https://shop.example:443",
                "null",
            )
        ),
    ],
    ids=lambda each: next(iter(each)) if isinstance(each, dict) else "",
)
def test_out_of_range_or_inconsistent_settings_are_rejected(
    choices: dict[str, Any], text: str
) -> None:
    with pytest.raises(SettingsInvalid, match=text):
        check_config(NodeConfig(**choices))


@pytest.mark.parametrize("names", [(), ("sort_key_bytes_max",), HINT_BYTES])
def test_default_settings_are_valid_and_optional_features_can_be_disabled(
    names: tuple[str, ...],
) -> None:
    check_config(NodeConfig(**dict.fromkeys(names, 0)))


def test_frame_limits_fit_the_largest_allowed_requests_and_records() -> None:
    config = NodeConfig()
    longest_put = (
        config.value_bytes_max
        + config.context_bytes_max
        + config.partition_key_bytes_max
        + config.sort_key_bytes_max
    )
    assert config.client_frame_bytes_max > longest_put
    assert config.frame_bytes_max >= 2 * config.value_bytes_max
    tiny = NodeConfig(value_bytes_max=1, context_bytes_max=1)
    assert tiny.client_frame_bytes_max == 1 << 16
    for candidate in (config, tiny, NodeConfig(value_bytes_max=64 << 20)):
        # A frame must fit the merged records of three owners, plus the responses that it already
        # contains.
        assert candidate.frame_bytes_max > 3 * candidate.record_bytes_max + RESPONSE_BYTES_MAX
        assert candidate.record_bytes_max >= MAX_RECORD_BYTES
    narrow = NodeConfig(value_bytes_max=1000, peer_queue_bytes_max=4000)
    assert narrow.record_bytes_max == 2000, "what cannot be queued for a peer is not made"


def test_unknown_setting_is_rejected() -> None:
    with pytest.raises(msgspec.ValidationError, match="unknown field"):
        msgspec.convert({"requests_max": 1}, NodeConfig)
