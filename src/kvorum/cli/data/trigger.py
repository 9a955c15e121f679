"""The command ``kvorum trigger``."""

import math
import os
import socket
import sys
import threading
import traceback
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import reduce
from importlib import import_module
from typing import Annotated, Any, Final, Literal, NamedTuple, Self

from kvorum.base.bounded_input import read_file
from kvorum.base.file_errors import using
from kvorum.base.quantities import counted
from kvorum.base.terminal_text import joined_lines
from kvorum.base.text_encoding import MARKED_ENCODINGS, as_utf8, encoding_of
from kvorum.cli.data.trigger_process import (
    flush_each_line,
    lambda_runtime,
    printing_log,
    stopping_on_signals,
)
from kvorum.cli.framework.common_options import DEFAULT_NODES, Nodes, TableName, connect_to
from kvorum.cli.framework.error_handling import report
from kvorum.cli.framework.output import out
from kvorum.cli.framework.parser import UsageError
from kvorum.cli.framework.time_arguments import Duration
from kvorum.client.arguments import BYTES, JSON, TEXT, Codec, codec_of
from kvorum.errors import BadRequest, CommandFailed, SettingsInvalid
from kvorum.model.tables import DEFAULT_TABLE
from kvorum.triggers.api import parameters_of
from kvorum.triggers.delivery import TriggerResult
from kvorum.triggers.pacing import Pacing, Stopped
from kvorum.triggers.runner import BATCH_SIZE, TIMEOUT_SECONDS, Runner
from kvorum.triggers.sources.selection import source_for
from kvorum.triggers.sources.source import Source, Start
from kvorum.triggers.state_tables import check_name
from kvorum.triggers.suspects import OnFailure, RetryPolicy
from kvorum.triggers.targets.event_filter import compile_filters
from kvorum.triggers.targets.function import FunctionTarget, check_handler
from kvorum.triggers.targets.http_endpoint import TargetUrl
from kvorum.triggers.targets.lambda_handler import LambdaTarget, PythonFunction
from kvorum.triggers.targets.lambda_invoke import InvokedFunction, invoke_url
from kvorum.triggers.targets.signature import signing_keys
from kvorum.triggers.targets.target import Target
from kvorum.triggers.targets.watchdog import WatchedTarget
from kvorum.triggers.targets.webhook import EXACT_JSON, WebhookTarget

CODECS: Final[dict[str, Codec[Any]]] = {"json": JSON, "text": TEXT, "bytes": BYTES}


class RetryTime(float):
    """A ``Duration`` in seconds, which is infinite for the text ``forever``."""

    def __new__(cls, text: str) -> Self:
        try:
            return super().__new__(cls, math.inf if text == "forever" else Duration(text))
        except ValueError:
            raise ValueError("must be forever, or a duration such as 30s, 15min or 1d") from None


class TargetOptions(NamedTuple):
    """The options that say where changes are delivered, and in which form."""

    call: Annotated[
        str,
        "--call MODULE:FUNCTION",
        "The Python function to call for the changes. It can be async. MODULE is imported from "
        "the current directory or from Python's import path.",
    ] = ""
    url: Annotated[
        str,
        "--url URL",
        "Post the changes to this URL as a JSON list, instead of calling a Python function. With "
        "`--format lambda`, this is the URL of Lambda's Invoke API, as served by the runtime "
        "interface emulator or by `sam local start-lambda`.",
    ] = ""
    secret_file: Annotated[
        str, "--secret-file FILE", "The file with the secret that signs the requests to a webhook."
    ] = ""
    format: Annotated[
        Literal["change", "lambda"],
        "--format",
        "How changes are passed to the function. With `--format lambda`, the function is called "
        "in the way that AWS Lambda calls a handler for a DynamoDB stream.",
    ] = "change"
    batch: Annotated[
        bool,
        "--batch",
        "Call the function with a list of changes, instead of once for each change.",
    ] = False
    batch_size: Annotated[
        int,
        "--batch-size N",
        "The maximum number of changes in one call. Applies with --batch, `--format lambda` or "
        "--url.",
        {"min": 1},
    ] = BATCH_SIZE
    timeout: Annotated[
        float,
        "--timeout SECONDS",
        "A call of the function or a request to --url fails if it takes longer than this.",
        {"min": 0.1},
    ] = TIMEOUT_SECONDS
    retry_for: Annotated[
        RetryTime | None,
        "--retry-for TIME",
        "How long to retry a failing change, for example 1h or forever, unless the success of "
        "other changes shows that it is bad. The default is 15min, or five quick attempts with "
        "--until-idle.",
    ] = None
    on_failure: Annotated[
        OnFailure,
        "--on-failure",
        "What to do about a change that keeps failing. With `--on-failure wait`, it is retried "
        "until it succeeds and all later changes wait for it, as in AWS Lambda.",
    ] = "dead-letter"
    filters: Annotated[
        list[str] | None,
        "--filter PATTERN",
        "With `--format lambda`, deliver only the records that match this Lambda filter pattern. "
        "Can be repeated, and a record must then match one of the patterns.",
    ] = None
    allow_no_result: Annotated[
        bool,
        "--allow-no-result",
        "With `--format lambda` and a --url that names a function, count a response without JSON "
        "as a success. `sam local start-lambda` may report a timeout in the same way.",
    ] = False


def trigger(
    name: Annotated[str, "NAME", "The name under which the trigger's progress is saved."],
    target: TargetOptions,
    table: TableName = DEFAULT_TABLE,
    values: Annotated[
        str,
        "--values CODEC",
        "How to decode values: json, text, bytes, or your own codec, given as MODULE:NAME.",
    ] = "json",
    anew: Annotated[
        bool, "--anew", "Ignore the saved progress, and start as a new trigger would."
    ] = False,
    skip_existing: Annotated[
        bool,
        "--skip-existing",
        "Deliver only the changes that are made after the trigger's first start.",
    ] = False,
    starting_position: Annotated[
        Literal["TRIM_HORIZON", "LATEST"],
        "--starting-position POSITION",
        "Where a new trigger starts, in the terms of AWS Lambda. LATEST means --skip-existing.",
    ] = "TRIM_HORIZON",
    until_idle: Annotated[
        bool,
        "--until-idle",
        "Exit when all pending changes have been handled. Fail if a change becomes a dead letter, "
        "if the cluster stays unavailable, or if the trigger is stopped before the end.",
    ] = False,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Call a function, a Lambda handler or a webhook for the changes of a table, until Ctrl-C.

    Changes are delivered at least once; the first line of output states the exact guarantee. A
    change becomes a dead letter (see kvorum dead-letters) if it keeps failing while changes of
    other keys succeed, or after --retry-for. A second process with the same table and name stands
    by, and takes over when the first one ends. SIGTERM and Ctrl-C let the current call finish.
    """
    if target.filters and target.format != "lambda":
        raise UsageError("--filter applies to Lambda events, so it needs --format lambda")
    if target.allow_no_result and not (target.url and target.format == "lambda"):
        raise UsageError("--allow-no-result applies only to --format lambda with --url")
    if target.on_failure == "wait" and target.retry_for is not None:
        raise UsageError("--on-failure wait retries without a limit, so omit --retry-for")
    policy = RetryPolicy.of(target.retry_for, until_idle, target.on_failure)
    flush_each_line()
    with ExitStack() as stack:
        if target.format == "lambda" and target.call:
            stack.enter_context(lambda_runtime(name))
        try:
            check_name(name)
            make_target = _target(target)
            is_webhook = target.url and target.format != "lambda"
            codec = EXACT_JSON if is_webhook and values == "json" else _codec(values)
        except BadRequest as error:
            raise SettingsInvalid(str(error)) from None
        is_batched = target.batch or target.url or target.format == "lambda"
        stop = threading.Event()
        client = stack.enter_context(connect_to(nodes))
        start = Start(anew, skip_existing or starting_position == "LATEST")
        pacing, result = Pacing(client, stop, until_idle), TriggerResult()
        with stopping_on_signals(stop), printing_log(), suppress(Stopped):
            source = pacing.despite_outages(lambda: source_for(client, table, name, codec, start))
            runner = Runner(
                source,
                make_target(source),
                pacing,
                target.batch_size if is_batched else 1,
                f"process {os.getpid()} on {socket.gethostname()}",
            )
            runner.prepare()
            out.line(f"trigger {name} on {table}: {source.promise}")
            out.json({"trigger": name, "table": table, "promise": source.promise})
            result = runner.run(until_idle, policy)
    out.line(f"changes handled: {result.handled:,}; dead letters: {result.dead_letters:,}")
    out.json({"handled": result.handled, "dead_letters": result.dead_letters})
    if until_idle:
        _check_complete(table, name, result, stop.is_set())


def _check_complete(table: str, name: str, result: TriggerResult, was_stopped: bool) -> None:
    """Raise ``CommandFailed`` unless a run with ``--until-idle`` has handled every change."""
    if result.dead_letters:
        raise CommandFailed(
            f"the trigger has failed to deliver {counted(result.dead_letters, 'change')}. See the "
            f"errors with `kvorum dead-letters list --table {table} --name {name}`, fix their "
            "cause, and then retry or discard the dead letters"
        )
    if was_stopped:
        raise CommandFailed(
            "the trigger was stopped before it was idle, so there may be changes that it has not "
            "handled. Run it again to continue"
        )


def _target(options: TargetOptions) -> Callable[[Source], Target]:
    """Check the options, and return a function that creates their target."""
    if not options.url:
        return _function(options)
    if options.call:
        raise UsageError("--call and --url cannot be combined; run a separate trigger for each")
    return _invoke_api(options) if options.format == "lambda" else _webhook(options)


def _invoke_api(options: TargetOptions) -> Callable[[Source], Target]:
    if options.secret_file:
        raise UsageError("--secret-file applies only to a webhook, so omit it or --format lambda")
    filters = compile_filters(options.filters or [])
    function = InvokedFunction(invoke_url(options.url), options.timeout, options.allow_no_result)
    return lambda source: LambdaTarget(function, source, filters)


def _webhook(options: TargetOptions) -> Callable[[Source], Target]:
    if not options.secret_file:
        raise UsageError("--url needs --secret-file, so that the receiver can verify the requests")
    url = TargetUrl.parse(options.url)
    with using(f"--secret-file {options.secret_file}"):
        secret = read_file(options.secret_file)
    keys = signing_keys(secret)
    # A receiver has the secret without the file's byte order mark, unless it reads the same file.
    with suppress(UnicodeDecodeError):
        if encoding_of(secret) in MARKED_ENCODINGS:
            keys = signing_keys(as_utf8(secret)) + keys
    return lambda source: WebhookTarget(url, keys, source, options.timeout)


def _function(options: TargetOptions) -> Callable[[Source], Target]:
    if not options.call:
        raise UsageError("give the target of the trigger with --call MODULE:FUNCTION or --url URL")
    if options.secret_file:
        raise UsageError("--secret-file applies only to --url")
    filters = compile_filters(options.filters or [])
    function = _imported("--call", options.call)
    check_handler(function, parameters_of(options.format, options.batch))

    def make_target(source: Source) -> Target:
        target: Target
        if options.format == "lambda":
            handler = PythonFunction(function, source.name, options.timeout)
            target = LambdaTarget(handler, source, filters)
        else:
            target = FunctionTarget(function, source, options.batch)
        return WatchedTarget(target, options.timeout, _exit_at_once)

    return make_target


def _codec(values: str) -> Codec[Any]:
    if values in CODECS:
        return CODECS[values]
    if ":" not in values:
        raise UsageError(f"--values {values}: must be json, text, bytes or MODULE:NAME")
    return codec_of(_imported("--values", values))


def _imported(option: str, path: str) -> Any:
    """Return the object that ``MODULE:NAME`` names. Raises ``SettingsInvalid``."""
    module_name, _, name = path.partition(":")
    parts = [*module_name.split("."), *name.split(".")]
    if module_name.endswith(".py") or not all(
        part.replace("-", "_").isidentifier() for part in parts
    ):
        raise UsageError(
            f"{option} {path}: must be a module and a name, such as shop.search:index for the "
            "function index in shop/search.py"
        )
    if os.getcwd() not in sys.path:
        sys.path.append(os.getcwd())
    try:
        module = import_module(module_name)
    except (Exception, SystemExit) as error:
        text = f"{option} {path}: cannot import {module_name}: {type(error).__name__}: {error}"
        failure = SettingsInvalid(joined_lines(text.splitlines()))
        frames = traceback.extract_tb(error.__traceback__)
        own = [frame for frame in frames[1:] if "importlib" not in frame.filename]
        if own:
            failure.add_note("".join(traceback.format_list(own)).rstrip())
        elif isinstance(error, ModuleNotFoundError):
            failure.add_note("Start the trigger in the module's directory, or set PYTHONPATH.")
        raise failure from None
    try:
        return reduce(getattr, name.split("."), module)
    except AttributeError:
        origin = getattr(module, "__file__", None) or module_name
        raise SettingsInvalid(f"{option} {path}: {origin} does not define {name}") from None


def _exit_at_once(message: str) -> None:
    """End the process without releasing the lease, because the handler is still running."""
    try:
        report(CommandFailed(message), out.as_json)
        sys.stderr.flush()
    finally:
        os._exit(CommandFailed.exit_code)
