"""The heap of timers, which is corrected lazily, behaves like a plain table of deadlines."""

from functools import partial
from types import SimpleNamespace

from hypothesis import given
from hypothesis import strategies as st

from kvorum.protocol.timers import Timer, Timers

TIMER_COUNT = 3
ACTIONS = ("start", "start", "start_within", "stop", "at", "advance", "peek", "hold", "release")
STEPS = st.tuples(st.sampled_from(ACTIONS), st.integers(0, TIMER_COUNT - 1), st.integers(0, 4))


@given(st.lists(STEPS, min_size=20, max_size=80))
def test_timers_fire_in_order_of_deadline_and_then_of_latest_start(steps):
    env = SimpleNamespace(now=0)
    heap, fired = Timers(env), []
    timers = [Timer(heap, partial(fired.append, name)) for name in range(TIMER_COUNT)]
    # The deadline and the starting step of each pending callback, and the suspended callbacks.
    pending: dict[int, tuple[int, int]] = {}
    held: set[int] = set()
    for step, (action, name, delay) in enumerate(steps):
        deadline = env.now + delay
        active = sorted(pending.keys() - held, key=pending.__getitem__)
        match action:
            case "start" | "start_within":
                getattr(timers[name], action)(delay)
                if action == "start" or name not in pending or deadline < pending[name][0]:
                    pending[name] = deadline, step
                    held.discard(name)
            case "stop":
                timers[name].stop()
                pending.pop(name, None)
            case "at":
                heap.at(deadline, partial(fired.append, TIMER_COUNT + step))
                pending[TIMER_COUNT + step] = deadline, step
            case "advance":
                env.now = deadline
                heap.fire(env.now)
                assert fired == [one for one in active if pending[one][0] <= env.now]
                while fired:
                    del pending[fired.pop()]
            case "peek":
                assert heap.next_deadline() == (pending[active[0]][0] if active else -1)
            case "hold":
                heap.hold()
                held = set(pending)
            case "release":
                heap.release()
                held = set()
        assert [timer.is_running for timer in timers] == [n in pending for n in range(TIMER_COUNT)]
