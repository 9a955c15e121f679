"""``kvorum top``: shows the busiest keys and tables, once or as a live display."""

from contextlib import suppress
from math import ceil
from time import monotonic, sleep, strftime
from typing import Annotated, Final

from kvorum.base.terminal_text import joined_lines
from kvorum.cli.framework.common_options import DEFAULT_NODES, Nodes, connect_to
from kvorum.cli.framework.output import BOLD, YELLOW, Styled, out
from kvorum.client.sync_client import Client
from kvorum.errors import CommandFailed
from kvorum.status.hot_keys import (
    KEYS_DEFAULT,
    KEYS_MAX,
    LIVE_SECONDS,
    BusyKey,
    BusyTable,
    Measurement,
    Top,
)
from kvorum.wire.messages.hot_keys import MEASUREMENT_SECONDS_MAX

RATE_COLUMNS: Final = (">share", ">reads/s", ">writes/s")
# These limits keep the busiest key from scrolling off the screen of the live display.
LIVE_TABLES_MAX: Final = 5
LIVE_KEY_CHARACTERS_MAX: Final = 60


def top(
    seconds: Annotated[
        float | None,
        "--seconds SECONDS",
        f"Measure once, for this long (at most {MEASUREMENT_SECONDS_MAX}), and exit.",
        {"min": 0.1, "max": MEASUREMENT_SECONDS_MAX},
    ] = None,
    limit: Annotated[
        int, "--limit N", "The number of keys to show.", {"min": 1, "max": KEYS_MAX}
    ] = KEYS_DEFAULT,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Show the busiest keys and tables.

    Without --seconds, a new report appears every 2 seconds until Ctrl-C. The nodes count requests
    only while this command runs. With TLS, it needs the right to administer the whole cluster.

    Requests of all APIs are counted by partition key. The counts of tables are exact. A key's rate
    can be too low by at most the figure in the column undercount/s.

    Nodes that do not report are listed. With --seconds, the exit code is 1 if no node reports.
    """
    with connect_to(nodes) as client:
        out.progress(f"counting requests for {seconds or LIVE_SECONDS:g} s")
        if seconds is None:
            with suppress(KeyboardInterrupt):
                _show_live(client, limit)
            return
        report = _measure(client, seconds, limit)
    if not report.reported:
        reasons = [f"  {name}: {reason}" for name, reason in report.missing.items()]
        raise CommandFailed(joined_lines(["no node reported its requests:", *reasons]))
    _show(report, is_live=False)


def _show_live(client: Client, limit: int) -> None:
    while True:
        ends_at = monotonic() + LIVE_SECONDS
        report = _measure(client, LIVE_SECONDS, limit)
        out.clear_screen()
        _show(report, is_live=True)
        sleep(max(0.0, ends_at - monotonic()))  # All nodes may have refused at once.


def _measure(client: Client, seconds: float, limit: int) -> Top:
    measurement = Measurement(client.topology, seconds, limit)
    call = client.runtime.new_call()
    client.runtime.submit(measurement.requests, call)
    client.runtime.wait(call, measurement.requests)
    return measurement.report(client.topology)


def _show(report: Top, is_live: bool) -> None:
    out.json(report)
    out.note(Styled(f"{strftime('%H:%M:%S')}  {_headline(report)}", BOLD))
    if report.tables:
        tables = report.tables[:LIVE_TABLES_MAX] if is_live else report.tables
        rows = [[table.table, *_rates(report, table)] for table in tables]
        out.table(["table", *RATE_COLUMNS], rows)
        if len(rows) < len(report.tables):
            out.note(f"and {len(report.tables) - len(rows)} more; --seconds lists all tables")
        out.line()
    if report.keys:
        out.table(
            ["table", "key", *RATE_COLUMNS, ">undercount/s"],
            [
                [key.table, _label(key, is_live), *_rates(report, key), _bound(report, key.error)]
                for key in report.keys
            ],
        )
        out.line()
    if any(key.error for key in report.keys):
        out.note("A key's rate can be too low by up to its undercount, but is never too high.")
    if report.unlisted_max:
        out.note(f"No other key had more than {_bound(report, report.unlisted_max)} requests/s.")
    for name, reason in report.missing.items():
        out.note(Styled(f"The requests to node {name} are not included: {reason}", YELLOW))


def _headline(report: Top) -> str:
    if not report.reported:
        return "no node reported its requests"
    nodes = f"{len(report.reported)} of {len(report.reported) + len(report.missing)} nodes"
    return f"{report.requests / report.seconds:,.1f} requests/s for {report.seconds:g} s on {nodes}"


def _label(key: BusyKey, is_live: bool) -> str:
    is_too_long = is_live and len(key.label) > LIVE_KEY_CHARACTERS_MAX
    return f"{key.label[:LIVE_KEY_CHARACTERS_MAX]}..." if is_too_long else key.label


def _rates(report: Top, row: BusyTable | BusyKey) -> list[str]:
    share = (row.reads + row.writes) / report.requests
    return [f"{share:.1%}", *(f"{count / report.seconds:.1f}" for count in (row.reads, row.writes))]


def _bound(report: Top, count: int) -> str:
    """Return an upper bound as a rate, which is rounded up so that it remains a bound."""
    return f"{ceil(count * 10 / report.seconds) / 10:.1f}"
