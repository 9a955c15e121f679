"""Turns errors into messages and exit codes. ``registry.EXIT_CODES`` lists the codes."""

import contextlib
import sys
from typing import Final

from kvorum.cli.framework.parser import UsageError
from kvorum.cli.framework.stdio import OutputLost, rendered
from kvorum.errors import (
    BatchFailed,
    CommandFailed,
    InUse,
    KvorumError,
    NodeTooOld,
    NoNodeReachable,
    NotNow,
    OutcomeUnknown,
    SettingsInvalid,
    SiblingsError,
)
from kvorum.local.node_failure import NodeFailed

OK: Final = 0
REFUSED: Final = KvorumError.exit_code
USAGE: Final = SettingsInvalid.exit_code
IN_USE: Final = InUse.exit_code
INTERRUPTED: Final = 130


class NotFound(KvorumError):
    """The key has no value."""

    exit_code = 3


_LABELS_BY_EXIT_CODE: Final = {
    1: "refused",
    2: "settings",
    3: "not found",
    4: "outcome unknown",
    5: "siblings",
    6: "in use",
    7: "output lost",
}


_NO_CLUSTER_ADVICE: Final = (
    "Specify the address of your cluster with --nodes or KVORUM_NODES, or start a cluster on "
    "this machine with `kvorum up`"
)
_REACHED_ADVICE: Final = (
    "The cluster responded earlier in this command, but the nodes or regions that this request "
    "needs may be unreachable; `kvorum status` shows which"
)


class _Progress:
    """How far the running command has progressed, which decides the advice in error messages."""

    has_reached_cluster = False


def note_cluster_reached(reached: bool) -> None:
    """Record whether the command has been able to connect to a cluster."""
    _Progress.has_reached_cluster = reached


def report(error: KvorumError, as_json: bool) -> int:
    """Print an error to standard error and return its exit code.

    Nothing is printed if the reader of a pipe has simply stopped reading.
    """
    code = error.exit_code
    if isinstance(error, OutputLost) and error.is_unwanted:
        return code
    text = str(error)
    if isinstance(error, SiblingsError):
        text = (
            f"the key has {len(error.values)} values that were written concurrently. Show them "
            "with `kvorum get`, and replace them with `kvorum put KEY MERGED_VALUE`"
        )
    if isinstance(error, OutcomeUnknown):
        text += "; the operation may or may not have been applied, so check before you repeat it"
    # A node's refusal, which the client may quote, can already point to the status command.
    has_advice = isinstance(error, NodeTooOld) or "kvorum status" in text
    if isinstance(error, NoNodeReachable) and not has_advice:
        text += f". {_REACHED_ADVICE if _Progress.has_reached_cluster else _NO_CLUSTER_ADVICE}"
    label = _LABELS_BY_EXIT_CODE[code]
    if isinstance(error, CommandFailed | NodeFailed | NotNow) or type(error) is BatchFailed:
        label = "failed"
    elif isinstance(error, UsageError):
        label = "usage"
    # If writing to standard error fails, the exit code is the only report of the error.
    with contextlib.suppress(OSError):
        _print_error(error, label, text, code, as_json)
    return code


def _print_error(error: KvorumError, label: str, text: str, code: int, as_json: bool) -> None:
    if as_json:
        import json  # Imported here so that successful commands start faster.

        document: dict[str, object] = {
            "error": label,
            "kind": type(error).__name__,
            "message": text,
            "exit_code": code,
        }
        if isinstance(error, OutcomeUnknown) and error.put_id is not None:
            document["put_id"] = error.put_id.hex()
        sys.stderr.write(json.dumps(document) + "\n")
        return
    text = "\n".join([text, *getattr(error, "__notes__", ())])
    name = rendered(sys.stderr, "kvorum:", "1;31")
    sys.stderr.write(f"{name} {label}: {rendered(sys.stderr, text)}\n")
