"""Measure the latency of real nodes on this machine (Dynamo paper, sections 6.1 and 6.4).

The load is that of ``kvorum bench``: a client sends its next request when it receives a response.
"""

from collections.abc import Callable
from math import cos, pi
from typing import Any, Final

from kvorum.evaluate.plot import Axis, Panel, draw, log_axis
from kvorum.evaluate.report import MACHINE, Section, milliseconds
from kvorum.local.load_generator import Histogram, Load, Measured
from kvorum.local.load_processes import run_load
from kvorum.model.tables import DEFAULT_TABLE

NODES: Final = 5  # More nodes than the replication factor, so that not every node owns every key.
HOURS: Final = 24
NIGHT_LOAD: Final = 0.06  # The load at night, as a fraction of the peak load.
# A load that is low enough for requests not to queue, as a fraction of the peak load.
LIGHT_LOAD: Final = 1 / 8
DAY_SECONDS: Final = 48.0
SECONDS: Final = 8.0  # The duration of each measurement that is not part of the simulated day.
CONNECTIONS: Final = 4
PIPELINE: Final = 8
KEYS: Final = 500
VALUE_BYTES: Final = 1_000
LEAST_SECONDS: Final = 0.2

# Receives a line about the running load several times a second.
Progress = Callable[[str], None]


def measure(
    addresses: list[str], seconds: float, on_progress: Progress, **options: Any
) -> Measured:
    """Run a load against the nodes. Half of the requests are reads, unless ``options`` differ."""
    settings: dict[str, Any] = {"read_share": 0.5, "durability": None, **options}
    load = Load(
        addresses=addresses,
        table=DEFAULT_TABLE,
        keys=KEYS,
        value_bytes=VALUE_BYTES,
        distribution="zipfian",
        connections=CONNECTIONS,
        pipeline=PIPELINE,
        processes=1,
        seconds=max(seconds, LEAST_SECONDS),
        **settings,
    )
    (measured,) = run_load(load, on_progress)
    return measured


def _day() -> tuple[float, ...]:
    """Return the relative load for each hour of the day, from a low at 03:00 to a peak at 15:00."""
    swing = (1 - NIGHT_LOAD) / 2
    return tuple(1 - swing - swing * cos(2 * pi * (hour - 3) / HOURS) for hour in range(HOURS))


def evaluate_day(addresses: list[str], effort: float, on_progress: Progress) -> Section:
    measured = measure(addresses, DAY_SECONDS * effort, on_progress, levels=_day())
    gets, puts, hours = measured.gets, measured.puts, measured.levels
    measures: dict[str, list[float]] = {
        "reads, mean": [hour[0].mean for hour in hours],
        "writes, mean": [hour[1].mean for hour in hours],
        "reads, 99.9th": [hour[0].percentile(99.9) for hour in hours],
        "writes, 99.9th": [hour[1].percentile(99.9) for hour in hours],
    }
    lines = {
        name: [(float(hour), value / 1000) for hour, value in enumerate(values) if value]
        for name, values in measures.items()
    }
    values = [value for points in lines.values() for _, value in points]
    picture = draw(
        [Panel("", lines, {"paper, 99.9th percentile": 200.0})],
        Axis("Hour of the day", [0, 6, 12, 18, 23]),
        log_axis("Latency in ms", [*values, 200.0]),
    )
    return Section(
        "6.1",
        "Latencies over a day",
        MACHINE,
        f"{NODES} nodes. The daily load cycle is compressed into {DAY_SECONDS * effort:.0f} "
        f"seconds, with up to {CONNECTIONS * PIPELINE} concurrent requests. Compare the shape of "
        "the curves with the paper, not their absolute values.",
        [
            ("99.9th percentile of reads", milliseconds(gets.percentile(99.9)), "around 200 ms"),
            ("99.9th percentile of writes", milliseconds(puts.percentile(99.9)), "around 200 ms"),
            ("99.9th percentile over mean, reads", _times(gets), "10 times"),
            ("99.9th percentile over mean, writes", _times(puts), "10 times"),
        ],
        picture,
    )


def evaluate_buffer(addresses: list[str], effort: float, on_progress: Progress) -> Section:
    latencies = {
        name: measure(
            addresses,
            SECONDS * effort,
            on_progress,
            read_share=0.0,
            durability=name,
            levels=(LIGHT_LOAD,),
        ).puts
        for name in ("all", "one", "none")
    }
    rows = [
        (f"99.9th percentile of writes, durability {name}", milliseconds(puts.percentile(99.9)), "")
        for name, puts in latencies.items()
    ]
    gain = latencies["all"].percentile(99.9) / max(1, latencies["none"].percentile(99.9))
    rows.append(("improvement factor from buffering", f"{gain:.1f}", "5, at the peak"))
    return Section(
        "6.1",
        "Buffered writes",
        MACHINE,
        "The paper's nodes acknowledge a write from a buffer in memory and save it to disk later. "
        "kvorum does the same with durability none. With durability one or all, that many replicas "
        "sync the write first. The load is low, so that writes wait for disks rather than CPUs.",
        rows,
    )


def evaluate_coordination(addresses: list[str], effort: float, on_progress: Progress) -> Section:
    measurements = [
        measure(
            addresses, SECONDS * effort, on_progress, levels=(LIGHT_LOAD,), through_one=through_one
        )
        for through_one in (True, False)
    ]
    (through_any, by_clients) = [
        [
            *(
                milliseconds(histogram.percentile(99.9))
                for histogram in (measured.gets, measured.puts)
            ),
            *(milliseconds(histogram.mean) for histogram in (measured.gets, measured.puts)),
        ]
        for measured in measurements
    ]
    return Section(
        "6.4",
        "Coordination by clients and by nodes",
        MACHINE,
        "A client that knows the owners of a key sends its request to one of them. Other clients "
        "use any node, which has to contact an owner if it does not own the key itself.",
        [
            ("through any node", *through_any),
            ("the same in the paper", "68.9 ms", "68.5 ms", "3.9 ms", "4.02 ms"),
            ("by clients that know the owners", *by_clients),
            ("the same in the paper", "30.4 ms", "30.4 ms", "1.55 ms", "1.9 ms"),
        ],
        columns=("", "Reads, 99.9th", "Writes, 99.9th", "Reads, mean", "Writes, mean"),
    )


def _times(histogram: Histogram) -> str:
    return f"{histogram.percentile(99.9) / max(1.0, histogram.mean):.1f} times"
