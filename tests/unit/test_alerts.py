"""Which alerts the supplied rules raise for three machines, evaluated by ``promtool test``."""

from collections.abc import Callable, Iterator
from itertools import product
from pathlib import Path

import pytest

from tests.support.alerts import run_promtool
from tests.support.requirements import requires

pytestmark = requires("promtool")

ZONES = {"m1": "north", "m2": "south", "m3": "west"}
NODES = [f"{machine}-{core}" for machine, core in product(ZONES, (1, 2, 3, 4))]
M3 = NODES[8:]
HEALTHY_MINUTES, FAULTY_MINUTES = 5, 40


def series(
    down: list[str], apart: Callable[[str, str], bool], host: str, faulty: dict[str, int]
) -> Iterator[dict[str, str]]:
    """Yield the scraped series. After a healthy period, m3 has the ``faulty`` metric values."""
    for number, node in enumerate(NODES):
        machine = node[:2]
        target = f'job="kvorum",instance="{host.format(machine[1])}:{7490 + number}"'
        place = f',name="{node}",machine="{machine}",zone="{ZONES[machine]}"'
        values = {("kvorum_node_info", place): (1, 1)}
        for peer in (other for other in NODES if other != node):
            is_connected = peer not in down and not apart(node, peer)
            values["kvorum_peer_connected", f',peer="{peer}"'] = 1, int(is_connected)
            values["kvorum_peer_info", f',peer="{peer}",machine="{peer[:2]}"'] = 1, 1
        if machine == "m3":
            values |= {(metric, ""): (value, value) for metric, value in faulty.items()}
        for (metric, labels), (before, after) in values.items():
            later = "stale" if node in down else f"{after}x{FAULTY_MINUTES}"
            yield {
                "series": f"{metric}{{{target}{labels}}}",
                "values": f"{before}x{HEALTHY_MINUTES} {later}",
            }
        later = f"{int(node not in down)}x{FAULTY_MINUTES}"
        yield {"series": f"up{{{target}}}", "values": f"1x{HEALTHY_MINUTES} {later}"}


def assert_firing(
    folder: Path,
    expected: list[str],
    down: list[str] | None = None,
    apart: Callable[[str, str], bool] = lambda *_: False,
    host: str = "10.0.0.{}",
    faulty: dict[str, int] | None = None,
    only: str = "",
) -> None:
    """Assert that exactly these alerts fire, each given as "NAME MACHINE ZONE PEER_MACHINE"."""
    names = ("alertname", "machine", "zone", "peer_machine")
    samples = [
        {
            "labels": "{"
            + ",".join(f'{n}="{v}"' for n, v in zip(names, alert.split(), strict=False))
            + "}",
            "value": expected.count(alert),
        }
        for alert in dict.fromkeys(expected)
    ]
    query = {
        "expr": f'count by ({", ".join(names)}) (ALERTS{{alertstate="firing"}})',
        "eval_time": f"{FAULTY_MINUTES}m",
        "exp_samples": samples,
    }
    inputs = [one for one in series(down or [], apart, host, faulty or {}) if only in one["series"]]
    run_promtool(folder, {"interval": "1m", "input_series": inputs, "promql_expr_test": [query]})


@pytest.mark.parametrize(
    ("down", "expected"),
    [
        ([], []),
        (M3, ["KvorumMachineDown m3 west"]),
        (M3[:2], ["KvorumNodeDown m3 west"] * 2),
        (
            ["m1-1", *M3],
            ["KvorumMachineDown m3 west", "KvorumNodeDown m1 north", "KvorumTwoNodesDown"],
        ),
    ],
)
def test_dead_machine_is_one_warning_and_only_two_machines_are_critical(
    down: list[str], expected: list[str], tmp_path: Path
) -> None:
    assert_firing(tmp_path, expected, down)


def test_targets_that_have_never_responded_are_grouped_by_host_except_loopback(
    tmp_path: Path,
) -> None:
    assert_firing(tmp_path, ["KvorumMachineDown 10.0.0.3"], M3, only="up{")
    expected = ["KvorumNodeDown 10.0.0.1"] * 2 + ["KvorumTwoNodesDown"]
    assert_firing(tmp_path, expected, M3[:2], host="10.0.0.1", only="up{")
    expected = [f"KvorumNodeDown 127.0.0.1:{port}" for port in (7498, 7499)]
    assert_firing(tmp_path, [*expected, "KvorumTwoNodesDown"], M3[:2], host="127.0.0.1", only="up{")


@pytest.mark.parametrize(("job", "is_firing"), [("", True), ("kvorum", False), ("db", False)])
def test_no_targets_is_raised_only_if_no_job_scrapes_a_node(job, is_firing, tmp_path: Path) -> None:
    names = ("up", "kvorum_node_info") if job else ()
    target = f'{{job="{job}",instance="10.0.0.1:7490"}}'
    inputs = [{"series": name + target, "values": "1x10"} for name in names]
    query = {
        "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": "10m",
        "exp_samples": [{"labels": '{alertname="KvorumNoTargets"}', "value": 1}] * is_firing,
    }
    run_promtool(tmp_path, {"interval": "1m", "input_series": inputs, "promql_expr_test": [query]})


def test_network_partition_raises_one_alert_for_each_direction(tmp_path: Path) -> None:
    expected = ["KvorumPeersApart m1 north m3", "KvorumPeersApart m3 west m1"]
    assert_firing(tmp_path, expected, apart=lambda one, other: {one[:2], other[:2]} == {"m1", "m3"})


def test_cut_off_machine_is_one_alert(tmp_path: Path) -> None:
    expected = ["KvorumMachineCutOff m3 west"]
    assert_firing(tmp_path, expected, apart=lambda one, other: (one in M3) != (other in M3))


@pytest.mark.parametrize(("count", "expected"), [(0, []), (7, ["KvorumReplicasShareMachine"])])
def test_replicas_that_share_a_machine_raise_one_alert(count, expected, tmp_path: Path) -> None:
    assert_firing(tmp_path, expected, faulty={"kvorum_partitions_sharing_machine": count})


def test_problem_of_a_machines_disk_or_clock_is_one_alert(tmp_path: Path) -> None:
    faulty = {
        "kvorum_writable": 0,
        "kvorum_disk_free_bytes": 1000,
        "kvorum_sync_hung_seconds": 9,
        "kvorum_clock_offset_seconds": -5,
    }
    alerts = ("TakesNoWrites", "DiskFillsUp", "DiskHung", "ClockOff")
    assert_firing(tmp_path, [f"Kvorum{alert} m3 west" for alert in alerts], faulty=faulty)


@pytest.mark.long
@pytest.mark.parametrize(
    ("retention_hours", "hour", "expected"),
    [
        (24, 1, {"failing": "DeadLetters", "lost": "ConsumerMissesChanges"}),
        (24, 11, {"unmeasured": "ConsumerLagUnknown"}),
        (24, 13, {"unmeasured": "ConsumerLagUnknown", "stopped": "ConsumerMissesChanges"}),
        (4, 3, {"stopped": "ConsumerMissesChanges"}),
    ],
)
def test_failing_or_stopped_consumer_raises_an_alert_before_it_misses_changes(
    retention_hours: int, hour: int, expected: dict[str, str], tmp_path: Path
) -> None:
    """The failing and the lost consumer are repaired after two hours."""
    values = {
        "dead_letters": {"failing": "10x24 0x150", "healthy": "0x174"},
        "lag_seconds": {
            "failing": "0x174",
            "healthy": "2x174",
            "stopped": "0+300x174",
            "lost": "Inf " * 25 + "0x150",
            "unmeasured": "NaN " * 175,
        },
    }
    inputs = [
        {"series": f'kvorum_consumer_{metric}{{table="jobs",consumer="{name}"}}', "values": text}
        for metric, by_consumer in values.items()
        for name, text in by_consumer.items()
    ]
    for node, hours in (("a", 24), ("b", retention_hours)):
        name = f'kvorum_change_retention_seconds{{instance="{node}"}}'
        inputs.append({"series": name, "values": f"{hours * 3600}x174"})
    query = {
        "expr": 'count by (alertname, consumer) (ALERTS{alertstate="firing",consumer!=""})',
        "eval_time": f"{hour}h",
        "exp_samples": [
            {"labels": f'{{alertname="Kvorum{alert}",consumer="{name}"}}', "value": 1}
            for name, alert in expected.items()
        ],
    }
    run_promtool(tmp_path, {"interval": "5m", "input_series": inputs, "promql_expr_test": [query]})
