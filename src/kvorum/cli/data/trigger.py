"""The command ``kvorum trigger``."""

import _thread
import logging
import os
import signal
import socket
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import reduce
from importlib import import_module
from pathlib import Path
from typing import Annotated, Any, Final, Literal, NamedTuple

from kvorum.cli.framework.common_options import DEFAULT_NODES, Nodes, TableName, connect_to
from kvorum.cli.framework.error_handling import report, using
from kvorum.cli.framework.output import out
from kvorum.cli.framework.parser import UsageError
from kvorum.client.arguments import BYTES, JSON, TEXT, Codec, codec_of
from kvorum.errors import BadRequest, CommandFailed, SettingsInvalid
from kvorum.overrides import override
from kvorum.triggers.api import parameters_of
from kvorum.triggers.pacing import Pacing
from kvorum.triggers.runner import BATCH_SIZE, TIMEOUT_SECONDS, Runner
from kvorum.triggers.sources.selection import source_for
from kvorum.triggers.sources.source import Source, Start
from kvorum.triggers.state_tables import check_name
from kvorum.triggers.targets.function import FunctionTarget, check_handler
from kvorum.triggers.targets.lambda_handler import LambdaTarget
from kvorum.triggers.targets.signature import signing_key
from kvorum.triggers.targets.target import Target
from kvorum.triggers.targets.watchdog import WatchedTarget
from kvorum.triggers.targets.webhook import WebhookTarget, WebhookUrl

CODECS: Final[dict[str, Codec[Any]]] = {"json": JSON, "text": TEXT, "bytes": BYTES}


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
        "Post the changes to this URL as a JSON list, instead of calling a function.",
    ] = ""
    secret_file: Annotated[
        str, "--secret-file FILE", "The file with the secret that signs the requests to --url."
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
        "Exit if a call of the function takes longer than this. With --url, a request that "
        "takes longer is retried, and the trigger keeps running.",
        {"min": 0.1},
    ] = TIMEOUT_SECONDS


def trigger(
    name: Annotated[str, "NAME", "The name under which the trigger's progress is saved."],
    table: TableName,
    target: TargetOptions,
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
        "Skip the keys that already exist when the trigger starts for the first time. Not "
        "available for atomic or DynamoDB tables.",
    ] = False,
    until_idle: Annotated[
        bool, "--until-idle", "Exit when all pending changes have been handled."
    ] = False,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Call a function, a Lambda handler or a webhook for the changes of a table, until Ctrl-C.

    Changes are delivered at least once; the first line of output states the exact guarantee. If the
    target is unavailable, the trigger retries indefinitely. A change that fails five times for
    another reason becomes a dead letter (see kvorum dead-letters), and 20 of those in a row end the
    trigger. A second process with the same table and name stands by, and takes over when the first
    one ends. SIGTERM and Ctrl-C let the current call finish.
    """
    try:
        check_name(name)
        make_target = _webhook(target) if target.url else _function(target)
        codec = _codec(values)
    except BadRequest as error:
        raise SettingsInvalid(str(error)) from None
    is_batched = target.batch or target.url or target.format == "lambda"
    stop = threading.Event()
    with connect_to(nodes) as client:
        source = source_for(client, table, name, codec, Start(anew, skip_existing))
        runner = Runner(
            source,
            make_target(source),
            Pacing(client, stop),
            target.batch_size if is_batched else 1,
            f"process {os.getpid()} on {socket.gethostname()}",
        )
        runner.prepare()
        with _stopping_on_signals(stop), _printing_log():
            out.line(f"trigger {name} on {table}: {source.promise}")
            out.json({"trigger": name, "table": table, "promise": source.promise})
            result = runner.run(until_idle)
    out.line(f"changes handled: {result.handled:,}; dead letters: {result.dead_letters:,}")
    out.json({"handled": result.handled, "dead_letters": result.dead_letters})


def _webhook(options: TargetOptions) -> Callable[[Source], Target]:
    if options.call:
        raise UsageError("--call and --url cannot be combined; run a separate trigger for each")
    if options.format == "lambda":
        raise UsageError("--format lambda needs --call; a webhook always receives a JSON list")
    if not options.secret_file:
        raise UsageError("--url needs --secret-file, so that the receiver can verify the requests")
    url = WebhookUrl.parse(options.url)
    with using(f"--secret-file {options.secret_file}"):
        key = signing_key(Path(options.secret_file).read_bytes())
    return lambda source: WebhookTarget(url, key, source, options.timeout)


def _function(options: TargetOptions) -> Callable[[Source], Target]:
    if not options.call:
        raise UsageError("give the target of the trigger with --call MODULE:FUNCTION or --url URL")
    if options.secret_file:
        raise UsageError("--secret-file applies only to --url")
    function = _imported("--call", options.call)
    check_handler(function, parameters_of(options.format, options.batch))

    def make_target(source: Source) -> Target:
        target: Target
        if options.format == "lambda":
            target = LambdaTarget(function, source, options.timeout)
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
    except Exception as error:
        failure = SettingsInvalid(
            f"{option} {path}: cannot import {module_name}: {type(error).__name__}: {error}"
        )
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


@contextmanager
def _stopping_on_signals(stop: threading.Event) -> Iterator[None]:
    """Set ``stop`` on the first SIGTERM or Ctrl-C. A second signal has its usual effect."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    def restore() -> None:
        for number, handler in previous.items():
            signal.signal(number, handler)

    def on_signal(number: int, frame: object) -> None:
        restore()
        # The interrupted code may hold the event's lock, so another thread has to set it.
        _thread.start_new_thread(stop.set, ())

    previous = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
    for number in previous:
        signal.signal(number, on_signal)
    try:
        yield
    finally:
        restore()


class _LogPrinter(logging.Handler):
    """Prints the trigger's log as text on standard error, or as JSON lines."""

    @override
    def emit(self, record: logging.LogRecord) -> None:
        out.note(self.format(record))
        out.json({"level": record.levelname.lower(), "message": self.format(record)})


@contextmanager
def _printing_log() -> Iterator[None]:
    logger, printer = logging.getLogger("kvorum.triggers"), _LogPrinter()
    level, propagate = logger.level, logger.propagate
    # The feed and the lease would report each outage a second and a third time.
    parent, silencer = logging.getLogger("kvorum"), logging.NullHandler()
    parent.addHandler(silencer)
    logger.addHandler(printer)
    logger.setLevel(logging.INFO)
    logger.propagate = False
    try:
        yield
    finally:
        parent.removeHandler(silencer)
        logger.removeHandler(printer)
        logger.setLevel(level)
        logger.propagate = propagate
