"""Generate the reference pages that list names, such as commands and settings, from the source.

``python -m scripts.reference`` writes the pages. A test checks that they are up to date.
"""

from pathlib import Path
from textwrap import fill
from typing import Final

from kvorum.api.admin.metrics import catalog
from kvorum.base import config
from kvorum.base.counters import MEANINGS
from kvorum.cli.framework.help import argument_text, paragraphs_of
from kvorum.cli.framework.parser import Parameter, parameters_of
from kvorum.cli.framework.registry import NAMES, Command
from kvorum.model.table_options import FIXED_AT_CREATION, OPTIONS
from scripts import http_routes, python_calls
from scripts.monitoring_pages import alerts_page, events_page

FOLDER: Final = Path(__file__).resolve().parent.parent / "docs" / "reference"
GENERATED_NOTICE: Final = "<!-- Made by scripts/reference.py; do not edit. -->\n"
# Options that the page's introduction describes once, instead of listing them for each command.
COMMON_OPTIONS: Final = (
    ["--json"], ["--nodes", "-N"], ["--table", "-t"], ["--sort-key"], ["--hex-key"], ["--timeout"],
)  # fmt: skip

# Commands that measure or test kvorum itself. Their options are listed only in their help.
TOOLS: Final = ("simulate", "evaluate", "bench", "bench-engine")

# Examples for the commands whose usage is neither obvious nor shown on another page.
EXAMPLES: Final = {
    "kvorum up": "kvorum up --nodes 5 --engine rocksdb",
    "kvorum get": "kvorum get alice --table carts",
    "kvorum put": "kvorum put alice book --ttl 3600\nkvorum put alice --file picture.png",
    "kvorum add": "kvorum add alice book=2 --table carts\nkvorum add alice vip new --table tags",
    "kvorum delete": (
        "kvorum delete alice\nkvorum delete alice book --table carts\n"
        "kvorum delete --prefix tmp: --table carts\nkvorum delete --stdin --yes < keys.txt"
    ),
    "kvorum range": "kvorum range sensor-7 --from 2026-11 --reverse --limit 10",
}

# The order of commands on the page, with the most common first. Unlisted commands come last.
ORDER: Final = (
    "up", "get", "put", "touch", "delete", "add", "keys", "range", "table", "import", "export",
    "backup", "restore", "status", "explain", "trace", "init", "serve", "leave", "remove", "plan",
    "topology", "settings", "secure", "user", "aside",
)  # fmt: skip

CLI_HEAD: Final = """\
# Command line

This page lists every command with the names of its options. `kvorum COMMAND --help` explains each
option. The following options are shared, and are not repeated below:

- All commands accept `--json`.
- Commands that connect to a cluster accept `--nodes HOST:PORT,...`, or read the addresses from
  `KVORUM_NODES`. The address of one node is enough. They use the region named in `KVORUM_REGION`,
  or else the region of the first address.
- Commands that work on one table accept `--table/-t NAME`.
- Commands that work on one key also accept `--sort-key KEY`, `--hex-key` and `--timeout SECONDS`.

Messages, tables and logs show control characters as escapes, such as `\\x1b`, so that stored text
cannot control your terminal or begin a line of its own. The values of `kvorum get`, exports and
JSON are escaped only on a terminal, and are exact in a pipe or file. `kvorum get --raw` and the
output of a trigger's handler are never escaped.
"""

EXIT_CODES: Final = """\
## Exit codes

- `0`: Success. `kvorum up` and `kvorum serve` also exit with 0 when Ctrl-C or SIGTERM stops them.
- `1`: The request was refused and nothing was written, or the command failed for the reason
  that it prints.
- `2`: The arguments or settings are invalid.
- `3`: Not found.
- `4`: The outcome is unknown: the write may or may not have been applied.
- `5`: The key has several siblings, but the command needs a single value.
- `6`: A port or directory is already in use.
- `7`: The output could not be written. Any write to the cluster that succeeded remains in effect.
- `70`: A node detected an internal inconsistency and stopped immediately. Please report this
  with the node's log.
- `130`: The command was interrupted.

## Output

When the output is piped, table cells are separated by tabs, and the first line contains the column
names. With `--json`, byte strings are written as `{"text": ...}` if they are valid UTF-8, and as
`{"base64": ...}` otherwise. Errors go to standard error. With `--json`, an error is a JSON object
with the keys `error`, `kind`, `message` and `exit_code`.
"""

SETTINGS_HEAD: Final = """\
# Settings of a node

A node reads its settings when it starts, from the TOML file given with `--config FILE`.
Environment variables override the file. A variable's name is `KVORUM_` followed by the setting's
name in capitals, for example `KVORUM_REQUEST_TIMEOUT_MS=2000`.

`kvorum settings --config FILE` shows the values that a node would use. Like the node itself, it
rejects unknown settings and invalid values, and reports the allowed range.

Sizes are in bytes. Durations are in milliseconds, or in seconds if the name ends in `_s`. Defaults
are shown in parentheses.
"""


# Settings that an operator hardly ever changes. The page lists only their names and defaults.
TUNING_SETTINGS: Final = (
    "background_share_min_percent", "background_share_moves_percent",
    "background_share_idle_percent", "batch_bytes_max", "consumer_notes_max",
    "exchange_interval_ms", "gossip_bytes_max", "indirect_probes", "large_bytes",
    "mesh_members_max", "peer_dead_timeout_ms", "probe_interval_ms", "probe_timeout_ms",
    "push_pull_interval_ms", "reap_interval_ms", "reconnect_first_ms", "reconnect_last_ms",
    "remembered_puts_max", "suspicion_factor", "suspicion_max_factor",
)  # fmt: skip

TUNING_HEAD: Final = """\
## Internal tuning

You should not need to change these settings of the failure detector, the connections between nodes
and background work. `kvorum settings` describes them.
"""


def pages() -> dict[str, str]:
    """Return the text of every generated page, by file name."""
    return {
        "alerts.md": f"{GENERATED_NOTICE}\n{alerts_page()}",
        "cli.md": cli_page(),
        "events.md": f"{GENERATED_NOTICE}\n{events_page()}",
        "http-routes.md": f"{GENERATED_NOTICE}\n{http_routes.page()}",
        "metrics.md": metrics_page(),
        "python-calls.md": f"{GENERATED_NOTICE}\n{python_calls.page()}",
        "settings.md": settings_page(),
    }


def cli_page() -> str:
    """Return the command reference.

    Each command is shown with the first paragraph of its help and the names of its options. The
    options are explained only in the help.
    """
    parts = [GENERATED_NOTICE, CLI_HEAD]
    for name, registered in sorted(NAMES.items(), key=_sort_position):
        if not isinstance(registered, Command):
            continue
        path, command = f"kvorum {name}", registered.load()
        parameters = parameters_of(command)
        arguments = [argument_text(parameter) for parameter in parameters if not parameter.options]
        parts.append(f"## {' '.join([path, *arguments])}\n")
        parts.append(paragraphs_of(command)[0] + "\n")
        if path in EXAMPLES:
            parts.append(f"```sh\n{EXAMPLES[path]}\n```\n")
        options = [
            _option_syntax(parameter)
            for parameter in parameters
            if parameter.options and _is_shown(parameter)
        ]
        if options and name not in TOOLS:
            parts.append(f"Options: {', '.join(options)}\n")
    parts.append(EXIT_CODES)
    return "\n".join(parts)


def _sort_position(command: tuple[str, object]) -> int:
    word = command[0].split()[0]
    return ORDER.index(word) if word in ORDER else len(ORDER)


def _is_shown(option: Parameter) -> bool:
    return not option.hidden and [*option.options] not in COMMON_OPTIONS


def _option_syntax(option: Parameter) -> str:
    """Return an option as it is typed: its names, followed by the placeholder for its value."""
    return "`" + f"{'/'.join(option.options)} {option.placeholder}".strip() + "`"


def settings_page() -> str:
    defaults = config.NodeConfig()

    def with_default(name: str) -> str:
        default = getattr(defaults, name)
        return f"`{name}` ({default or 'not set':{'_' if default else ''}})"

    parts = [GENERATED_NOTICE, SETTINGS_HEAD]
    for heading, section in config.SECTIONS.items():
        parts.append(f"## {heading}\n")
        parts += [
            f"- {with_default(name)}: {meaning}"
            for name, meaning in section.items()
            if name not in TUNING_SETTINGS
        ]
        parts[-1] += "\n"
    parts += [TUNING_HEAD, fill(", ".join(map(with_default, TUNING_SETTINGS)), 100) + "\n"]
    return "\n".join([*parts, TABLE_SETTINGS_HEAD, *map(_table_setting, OPTIONS), ""])


TABLE_SETTINGS_HEAD: Final = """\
## Table settings

These belong to each table, and are set with `kvorum table` or [from Python](python.md#tables).
A new table inherits them from the table `default`.
"""


def _table_setting(name: str) -> str:
    option = OPTIONS[name]
    values = [] if option.default is None else [str(option.default)]
    values += [f"{value} for a {resolution}" for resolution, value in option.initial.items()]
    defaults = f" ({', '.join(values)})" if values else ""
    sentences = [option.description]
    if name in FIXED_AT_CREATION:
        sentences.append("Fixed at creation.")
    if not option.is_inherited:
        sentences.append("Not inherited.")
    if excluded := ["atomic"] if option.is_fixed_for_atomic else list(option.unsupported):
        sentences.append(f"Not for {' or '.join(excluded)} tables.")
    return f"- `{name}`{defaults}: {' '.join(sentences)}"


METRICS_HEAD: Final = """\
# Metrics

This page lists the metrics that each node [serves to Prometheus](../operate/monitor.md#prometheus).

A node counts only its own work since it started, so sum a counter over all nodes to get the total
for the cluster. Labels are shown in braces.

Nodes also export the standard `process_*` (CPU, memory, open files) and `python_gc_*` metrics of
the Prometheus client library.
"""

KINDS_OF_METRICS: Final = {"histogram": "Histograms", "gauge": "Gauges", "counter": "Counters"}

# Metrics that show a node's internal state, or whose names say it all. The page only names them.
DIAGNOSTIC_METRICS: Final = (
    "background_latency_seconds", "background_share_ratio", "background_work_total",
    "deletes_noted", "incarnation", "leaves_stale", "local_health", "log_durable_entries_total",
    "log_entries_total", "partitions_filled", "partitions_not_ready", "partitions_unlisted",
    "peer_believed_seconds", "peer_clock_offset_seconds", "peer_equal_seconds", "peer_hint_bytes",
    "peer_hints", "peer_hints_waiting_seconds", "peer_incarnation", "peer_missed_writes",
    "peer_partitions_uncompared", "peer_queued_bytes", "peer_silent", "topology_epoch",
    "clean_start", "engine_records", "engine_reusable_bytes", "engine_used_bytes", "partitions",
    "partitions_owned", "peer_connected", "requests_in_flight", "store_starts", "tables",
    "uptime_seconds",
)  # fmt: skip

DIAGNOSTIC_HEAD: Final = """\
## Further metrics

The `HELP` lines of `/metrics` explain these metrics, most of which show a node's internal state.
"""

COUNTED: Final = """\
`kvorum status --counters` shows and explains many more counters. They also appear in `/metrics`
with a prefix and a suffix: for example, `puts` is exported as `kvorum_puts_total`.
"""


def metrics_page() -> str:
    parts = [GENERATED_NOTICE, METRICS_HEAD]
    series = {
        metric.name: f"`{metric.name}{{{','.join(metric.labels)}}}`".replace("{}", "")
        for metric in catalog.describe()
    }
    diagnostic = [catalog.PREFIX + name for name in sorted(DIAGNOSTIC_METRICS)]
    only_named = {*diagnostic, *(f"{catalog.PREFIX}{name}_total" for name in MEANINGS)}
    for kind, heading in KINDS_OF_METRICS.items():
        rows = [
            f"- {series[metric.name]}: {metric.meaning}"
            for metric in catalog.describe()
            if metric.kind == kind and metric.name not in only_named
        ]
        parts += [f"## {heading}\n", "\n".join(rows) + "\n"]
    parts += [DIAGNOSTIC_HEAD, fill(", ".join(series[name] for name in diagnostic), 100) + "\n"]
    return "\n".join([*parts, COUNTED])


def main() -> None:
    for name, text in pages().items():
        (FOLDER / name).write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main()
