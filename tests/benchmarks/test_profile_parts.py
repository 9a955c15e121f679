"""How the benchmark ``many-nodes`` assigns the samples of ``perf`` to kinds of work."""

import re
from pathlib import Path

import pytest

import kvorum
from benchmarks.requests.many_nodes import profile
from benchmarks.requests.many_nodes.profile import SAMPLE_US, divide

ITERATION = "CPyDef_node_driver___NodeDriver____end uv_run"
INPUT = f"CPyDef_net___connection___FrameConnection___process_input {ITERATION}"
RESPONSE = f"CPyDef_batch_client___Link___on_responses {INPUT}"


def sample(functions: str, thread: int = 7) -> str:
    frames = "".join(f"\t    115194 {function}\n" for function in functions.split())
    return f"    7/{thread} \n{frames}\n"


@pytest.mark.parametrize(
    ("functions", "part"),
    [
        (f"PyList_New {ITERATION}", profile.LOOP),
        (f"[unknown] {RESPONSE}", profile.MESSAGES),
        (f"CPyDef_put___PutCoordinator___on_ok {RESPONSE}", profile.REQUESTS),
        ("tcp_recvmsg sock_read_iter ksys_read uv__read uv_run", profile.SOCKETS),
        ("eventfd_read ksys_read uv__async_io uv__io_poll uv_run", profile.SYNCS),
        (f"CPyDef_write_buffer___WriteBuffer___end_turn {ITERATION}", profile.SYNCS),
        (f"PutCoordinator___on_slow CPyDef_node___Node___advance {ITERATION}", profile.BACKGROUND),
        (f"asm_sysvec_apic_timer_interrupt {RESPONSE}", profile.INTERRUPTS),
        ("_PyEval_EvalFrameDefault [unknown]", profile.UNKNOWN),
        ("", profile.UNKNOWN),
    ],
)
def test_sample_of_the_event_loop_counts_for_one_part(functions: str, part: str):
    assert divide(sample(functions) * 2) == {part: 2 * SAMPLE_US}


def test_whole_thread_counts_for_syncs_if_it_ever_syncs_the_log():
    waiting = "futex_wait CPyDef_flush_threads____work"
    stacks = sample(waiting, 8) + sample("CPyDef_wal___WalSyncTicket___run", 8) + sample(waiting, 9)
    assert divide(stacks) == {profile.SYNCS: 2 * SAMPLE_US, profile.BACKGROUND: SAMPLE_US}


def test_classes_and_methods_in_the_patterns_exist():
    """After a renaming, a function's samples would silently count for its caller's part."""
    sources = [file.read_text() for file in Path(kvorum.__file__).parent.rglob("*.py")]
    names = re.findall(r'["|]([A-Z][A-Za-z]+)___(\w*)', Path(profile.__file__).read_text())
    assert names
    for owner, method in names:
        definition = re.compile(rf"class {owner}\b.*?    def {method}", re.DOTALL)
        assert any(map(definition.search, sources)), f"{owner}.{method}"
