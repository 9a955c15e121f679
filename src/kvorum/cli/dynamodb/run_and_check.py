"""``kvorum dynamodb run`` and ``kvorum dynamodb check``, which run a test command on nodes."""

import os
import shlex
from collections.abc import Callable
from contextlib import closing, redirect_stderr, redirect_stdout
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Lock
from typing import Annotated, Any, Final, NamedTuple

from kvorum.base.file_errors import using
from kvorum.base.quantities import counted
from kvorum.cli.dynamodb.emulator import Parameters, SeedFolder, table_loader
from kvorum.cli.framework.error_handling import REFUSED
from kvorum.cli.framework.output import BOLD, RED, Styled, out
from kvorum.dynamodb.check.command import verdicts
from kvorum.dynamodb.check.command.changed_responses import (
    changed_response_lines,
    changed_responses,
)
from kvorum.dynamodb.check.command.gateway import Gateway, LenientTables
from kvorum.dynamodb.check.command.missed_calls import missed_call_lines, read_missed_calls
from kvorum.dynamodb.check.command.probes import Probes
from kvorum.dynamodb.check.command.process import SHARED_DYNALITE, Settings, run_command
from kvorum.dynamodb.check.command.worker_nodes import NO_WORKER, WorkerNodes
from kvorum.dynamodb.check.report import finding_lines, mistake_lines, title_of
from kvorum.dynamodb.check.strict.accepted_findings import AcceptedFindings
from kvorum.dynamodb.check.strict.findings import how_to_accept, write_document
from kvorum.dynamodb.check.table_mistakes import by_error
from kvorum.dynamodb.emulator.behaviors import Behavior, behaviors_named
from kvorum.errors import CommandFailed, SettingsInvalid

NO_CALLS: Final = (
    "No DynamoDB call reached kvorum. The tests may mock their client, or come from a cache, which "
    "go test -count=1 and turbo --force avoid. Otherwise, their calls went elsewhere, possibly to "
    "AWS. In Node.js, that happens if a script replaces NODE_OPTIONS and also bypasses the node in "
    "PATH. Other clients must use the endpoint in AWS_ENDPOINT_URL_DYNAMODB, which old SDKs "
    "ignore. If a client has a fixed endpoint, such as localhost:8000, add --listen-port 8000."
)
NO_PRELOAD: Final = (
    "A JavaScript SDK called without kvorum's preload, so its workers shared one node, its calls "
    "have no lines, and clients with another endpoint were not redirected. If a script sets "
    'NODE_OPTIONS, keep the old value, as in NODE_OPTIONS="$NODE_OPTIONS --no-warnings". The '
    "preload also misses other runtimes than Node.js."
)
DYNALITE_NOT_RESET: Final = (
    "dynalite forgets its tables when it closes, but a shared node keeps them. If tests failed "
    "because a table exists already, omit --shared-node."
)
ONLY_TESTS: Final = "Nothing was checked, because all calls came from test code or node_modules."

Words = Annotated[list[str], "COMMAND...", "The test command and its arguments, after --."]
Behaviors = Annotated[
    list[str] | None,
    "--with BEHAVIOR",
    f"Add a behavior of strict mode, which can also fail correct tests: {', '.join(Behavior)}, or "
    "all. Repeat the option for each one.",
]
Accepted = Annotated[
    list[str] | None,
    "--accept ENTRY",
    "Accept findings, as in 'src/cart.ts:12 short-pages' or 'carts:Scan short-pages'. The place is "
    "PATH[:LINE or FUNCTION] or TABLE[:OPERATION]. Repeat the option for each one.",
]
FailOnUnproved = Annotated[
    bool,
    "--fail-on-unproved",
    "Exit with 1 for unproved findings too, such as a Query that ignores its next page.",
]
FindingsFile = Annotated[Path | None, "--findings FILE", "Also write the report as JSON."]


class NodeOptions(NamedTuple):
    load: SeedFolder = None
    parameter: Parameters = None
    listen_port: Annotated[
        int,
        "--listen-port PORT",
        "Listen on this port of 127.0.0.1, not on a free one, for clients with a fixed endpoint.",
        {"min": 1, "max": 65535},
    ] = 0
    shared_node: Annotated[
        bool, "--shared-node", "Let all jest or vitest workers share one node and its tables."
    ] = False


class _Run(NamedTuple):
    """The result of a test command."""

    exit_code: int
    has_calls: bool
    warnings: list[str]  # The signs that calls have missed the nodes, or shared one.
    explanations: list[dict[str, Any]]
    uses: dict[str, verdicts.Use]
    table_mistakes: list[dict[str, Any]]
    missed_calls: list[dict[str, Any]]


def run(command: Words, options: NodeOptions) -> int:
    """Run a test command on in-memory nodes with the DynamoDB API.

    The command gets the endpoint in AWS_ENDPOINT_URL_DYNAMODB, and dummy credentials. In Node.js,
    every DynamoDB client is redirected, and each jest or vitest worker has a node of its own.

    Exits with the command's exit code if that is not 0. Otherwise, it exits with 1 if a call in
    Node.js could not be redirected.
    """
    result = _run(command, options, None, frozenset())
    mistakes, missed = result.table_mistakes, result.missed_calls
    for line in (*mistake_lines(mistakes), *missed_call_lines(missed), *result.warnings):
        out.note(line)
    out.json(
        {
            "table_mistakes": mistakes,
            "missed_calls": missed,
            "warnings": result.warnings,
            "command_exit_code": result.exit_code,
        }
    )
    return result.exit_code or (REFUSED if missed else 0)


def check(
    command: Words,
    options: NodeOptions,
    behaviors: Behaviors = None,
    accept: Accepted = None,
    findings: FindingsFile = None,
    fail_on_unproved: FailOnUnproved = False,
) -> int:
    """Run a test command, such as npm test, and report the program's DynamoDB bugs.

    The command runs once, as with kvorum dynamodb run. The check finds the calls that ignore
    further pages or unprocessed items, also if their tests pass. In Node.js, it names their lines.

    Exits with the command's exit code if that is not 0. Otherwise, it exits with 1 if it has found
    a bug, if a call could not be redirected, or if no call has reached a node. An ignored next page
    is unproved, and not a bug.
    """
    chosen, accepted = _behaviors(behaviors or []), _accepted(accept or [])
    probes = Probes(Path.cwd(), accepted)
    result = _run(command, options, probes, chosen)
    judged = [*verdicts.judge_calls(probes.calls, result.uses)]
    if result.exit_code:
        judged += verdicts.judge_explanations(result.explanations, probes.lines)
    document = verdicts.document_of(judged, has_failed=result.exit_code != 0)
    unjudged = verdicts.unjudged_calls(probes.calls, result.uses)
    has_only_tests = result.has_calls and not probes.calls and not result.missed_calls
    document |= {
        "table_mistakes": result.table_mistakes,
        "missed_calls": result.missed_calls,
        "changed_responses": changed_responses(probes.calls, result.explanations, probes.lines),
        "checked_calls": len(probes.calls) - sum(unjudged.values()),
        "unjudged_calls": unjudged,
        "warnings": result.warnings + [ONLY_TESTS] * has_only_tests,
        "command_exit_code": result.exit_code,
    }
    for message in accepted.invalid_comments:
        out.note(message)
    _show(document, fail_on_unproved)
    if result.exit_code and probes.calls:
        _explain_failure(document, _run_command_line(command, options))
    if findings is not None:
        with using(findings):
            write_document(findings, document)
    has_failed = document["findings"] or (fail_on_unproved and document["unproved"])
    has_missed = result.missed_calls or not result.has_calls
    return result.exit_code or (REFUSED if has_failed or has_missed else 0)


def _behaviors(names: list[str]) -> frozenset[Behavior]:
    try:
        named = behaviors_named(name for name in names if name != "all")
    except ValueError as error:
        raise SettingsInvalid(f"--with: {error}") from None
    return frozenset(Behavior) if "all" in names else named


def _accepted(entries: list[str]) -> AcceptedFindings:
    try:
        return AcceptedFindings(entries)
    except ValueError as error:
        raise SettingsInvalid(f"--accept: {error}") from None


def _run(
    words: list[str], options: NodeOptions, probes: Probes | None, behaviors: frozenset[Behavior]
) -> _Run:
    load = _silenced(table_loader(options.load, options.parameter or []))
    tables = LenientTables(Path.cwd())
    with (
        TemporaryDirectory(prefix="kvorum-", ignore_cleanup_errors=True) as folder,
        closing(WorkerNodes(load, behaviors)) as nodes,
        Gateway(options.listen_port, nodes, tables, probes.respond if probes else None) as gateway,
    ):
        nodes.node_of(NO_WORKER)  # An invalid table must be reported before any test runs.
        settings = Settings(gateway.endpoint_url, folder, not options.shared_node, bool(probes))
        with gateway.serving():
            exit_code = run_command(words, settings, is_stdout_reserved=out.as_json)
        if gateway.errors:
            raise CommandFailed(min(gateway.errors))
        uses = verdicts.read_uses(Path(folder), Path.cwd())
        missed = read_missed_calls(Path(folder), Path.cwd())
        signs = {
            NO_CALLS: not gateway.has_calls and not missed,
            NO_PRELOAD: gateway.lacks_preload,
            DYNALITE_NOT_RESET: exit_code != 0 and Path(folder, SHARED_DYNALITE).exists(),
        }
        warnings = [warning for warning, applies in signs.items() if applies]
        explanations, mistakes = nodes.explanations(), by_error(tables.mistakes)
        return _Run(exit_code, gateway.has_calls, warnings, explanations, uses, mistakes, missed)


def _silenced(load: Callable[[str], None] | None) -> Callable[[str], None]:
    """Keep the progress of loading out of the tests' output, because each reset loads again."""
    lock = Lock()  # The standard streams belong to all threads.

    def load_silently(address: str) -> None:
        if load is not None:
            with lock, open(os.devnull, "w") as sink, redirect_stdout(sink), redirect_stderr(sink):
                load(address)

    return load_silently


def _show(document: dict[str, Any], fails_on_unproved: bool) -> None:
    out.json(document)
    out.line()
    title, missed = title_of(document), document["missed_calls"]
    title += f", {counted(len(missed), 'missed call')}" if missed else ""
    title += ", but the command failed" if document["command_exit_code"] else ""
    is_red = document["findings"] or missed or document["command_exit_code"]
    out.line(Styled(title, RED if is_red else BOLD))
    for line in missed_call_lines(missed):
        out.line(line)
    findings = [*document["findings"], *document["risks"], *document["unproved"]]
    option = None if fails_on_unproved else "--fail-on-unproved"
    for line in finding_lines(document, True, "--findings FILE", option):
        out.line(line)
    for line in how_to_accept(findings, comment="//"):
        out.line(line)
    if lineless := next((one for one in findings if not one["file"]), None):
        out.line(
            "A call without a line may be a test's own. To accept its finding, add: "
            f"--accept 'TABLE:OPERATION {lineless['behavior']}'"
        )
    for line in mistake_lines(document["table_mistakes"]):
        out.line(line)
    if calls := document["checked_calls"]:
        out.line(f"Checked {counted(calls, 'DynamoDB call')}.")
    if unjudged := document["unjudged_calls"]:
        out.line(
            f"Could not judge {counted(sum(unjudged.values()), 'call')}, because only a library "
            f"({', '.join(unjudged)}) looked for the next page. To judge such calls, use --with "
            "short-pages, and tests that read at least three items."
        )
    for warning in document["warnings"]:
        out.line(warning)


def _explain_failure(document: dict[str, Any], run_command_line: str) -> None:
    out.line(f"The command failed with exit code {document['command_exit_code']}.")
    for line in changed_response_lines(document["changed_responses"]):
        out.line(line)
    out.line("To see whether the command fails without the check too, run:")
    out.line(f"    {run_command_line}")


def _run_command_line(command: list[str], options: NodeOptions) -> str:
    """Return the command line that runs the same tests on the same tables, without a check."""
    words = ["kvorum", "dynamodb", "run"]
    words += ["--load", str(options.load)] if options.load else []
    words += [word for one in options.parameter or [] for word in ("--parameter", one)]
    words += ["--listen-port", str(options.listen_port)] if options.listen_port else []
    words += ["--shared-node"] if options.shared_node else []
    return shlex.join([*words, "--", *command])
