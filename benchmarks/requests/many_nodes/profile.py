"""Divides the CPU time of compiled nodes among kinds of work, from the call stacks of ``perf``."""

import re
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

SAMPLE_US: Final = 2000
EVENTS: Final = {
    "writes to sockets": "sock:sock_send_length",
    "syncs": "syscalls:sys_enter_fdatasync",
    "polls": "syscalls:sys_enter_epoll_pwait",
    "context switches": "context-switches",
}
SOCKETS: Final = "messages, kernel"
MESSAGES: Final = "messages, node"
SYNCS: Final = "log and syncs"
LOOP: Final = "loop iterations"
BACKGROUND: Final = "timers and background"
REQUESTS: Final = "the put itself"
INTERRUPTS: Final = "interrupts"
UNKNOWN: Final = "unknown"
CONNECTING: Final = "new connections"  # The load generators connect again for each run.
PARTS: Final = (
    SOCKETS, MESSAGES, SYNCS, LOOP, BACKGROUND, REQUESTS, INTERRUPTS, CONNECTING, UNKNOWN,
)  # fmt: skip

# mypyc names a method "CPyDef_module___Class___method".
_INTERRUPT: Final = re.compile("asm_sysvec_|asm_common_interrupt")
_SYNC_THREAD: Final = re.compile("FlushThreads____sync|WalSyncTicket___run")
_BACKGROUND: Final = re.compile(
    "Node___advance|Node___on_control|InboundSession____handle_control|ControlSession___on_frames"
    "|run_repeat_NodeDriver"
)
# For the other samples of the event loop's thread, the innermost function that matches decides.
_FUNCTIONS: Final = {
    SOCKETS: re.compile("sock_(read|write)_iter"),
    REQUESTS: re.compile(
        "PutCoordinator___|ReplicaHandler___on_put|Node___on_client|ReadChecks____"
    ),
    SYNCS: re.compile(
        "FlushThreads___|WriteBuffer___end_turn|NodeDriver___on_storage_change|uv__async_io"
    ),
    CONNECTING: re.compile("InboundSession____handle_hello|on_listen|connection_(made|lost)"),
    MESSAGES: re.compile(
        "Connection___(data_received|process_input|flush)|NodeDriver____flush|Link___on_"
        "|InboundSession___send_sync_ack|uv__stream_io|uv__read|UVStream_|exec_queued_writes"
    ),
    LOOP: re.compile("NodeDriver___|uv__io_poll|uv__run_|uv_run|epoll_pwait|Handle__run"),
}


class Sample(NamedTuple):
    """One call stack."""

    process: int
    thread: int
    functions: list[str]  # The innermost comes first.


def perf_problem() -> str:
    """Return why ``perf`` cannot count the events here, or "" if it can."""
    command = ["perf", "stat", "-e", ",".join(EVENTS.values()), "true"]
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    except FileNotFoundError:
        return "perf is not installed (on Debian, install linux-perf)"
    return f"perf needs root and Linux 6.3 or newer: {done.stderr}" if done.returncode else ""


@contextmanager
def _perf(pids: list[int], *arguments: str) -> Iterator[None]:
    """Attach ``perf`` during the block. It starts ``cat`` when it is ready, and ends with it."""
    command = ["perf", *arguments, "-p", ",".join(map(str, pids)), "--", "cat"]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as perf:
        assert perf.stdin is not None
        assert perf.stdout is not None
        print(file=perf.stdin, flush=True)
        if perf.stdout.readline():
            yield
        errors = perf.communicate()[1]
    if perf.returncode:
        raise RuntimeError(f"perf {arguments[0]} failed: {errors}")


@contextmanager
def recording(pids: list[int], folder: Path) -> Iterator[None]:
    """Sample the call stacks of the processes and count their events, into a new folder."""
    folder.mkdir()
    count = ["stat", "-x,", "-e", ",".join(EVENTS.values()), "-o", str(folder / "counts")]
    record = ["record", "-e", "cpu-clock", "-c", str(SAMPLE_US * 1000), "--call-graph", "dwarf"]
    record += ["-m", "16M", "--no-buildid", "--no-bpf-event", "-o", str(folder / "stacks")]
    with _perf(pids, *record), _perf(pids, *count):
        yield


def read_recording(folder: Path) -> tuple[Counter[str], Counter[str]]:
    """Return the microseconds of the ``PARTS``, and the counts of the ``EVENTS``."""
    command = ["perf", "script", "--no-inline", "-F", "pid,tid,ip,sym", "-i", f"{folder}/stacks"]
    stacks = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    lines = (line.split(",") for line in (folder / "counts").read_text().splitlines())
    counts = {fields[2]: int(fields[0]) for fields in lines if fields[0].isdigit()}
    return divide(stacks), Counter({name: counts[event] for name, event in EVENTS.items()})


def divide(stacks: str) -> Counter[str]:
    """Return the microseconds of each part in the output of ``perf script``."""
    samples = []
    for block in filter(str.strip, stacks.split("\n\n")):
        ids, *frames = block.strip().splitlines()
        process, thread = map(int, ids.split("/"))
        samples.append(Sample(process, thread, [frame.split()[1] for frame in frames]))
    sync_threads = {one.thread for one in samples if any(map(_SYNC_THREAD.search, one.functions))}
    parts: Counter[str] = Counter()
    for sample in samples:
        parts[_part_of(sample, sync_threads)] += SAMPLE_US
    return parts


def _part_of(sample: Sample, sync_threads: set[int]) -> str:
    if any(map(_INTERRUPT.search, sample.functions)):
        return INTERRUPTS
    if sample.thread != sample.process:
        return SYNCS if sample.thread in sync_threads else BACKGROUND
    if any(map(_BACKGROUND.search, sample.functions)):
        return BACKGROUND
    for function in sample.functions:
        for part, pattern in _FUNCTIONS.items():
            if pattern.search(function):
                return part
    return UNKNOWN
