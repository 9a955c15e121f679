"""Decides which stages run at the same time.

Most stages leave a core idle at times, so the background stages, which only compute, run beside
them at the lowest priority. The quick stages run pure Python. Meanwhile the stage ``install``
compiles kvorum as users do, and the stages that need the compiled build wait for it.
"""

from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, as_completed, wait
from tempfile import TemporaryFile
from typing import Final

from scripts.stage_list import Stage
from scripts.stages.processes import Processes
from scripts.stages.stage_run import StageRun
from scripts.stages.verdicts import Outcome

# Several background stages use only one core, so one stage at a time would leave a core idle.
BACKGROUND_STAGES_AT_ONCE: Final = 2


def run_stages(
    stages: Sequence[Stage], processes: Processes, on_outcome: Callable[[Outcome], None]
) -> None:
    """Call ``on_outcome`` as soon as a stage ends. No process outlives an exception."""
    is_parallel = {stage.background for stage in stages} == {False, True}
    compilations: list[Future[None]] = []

    def run(stage: Stage, is_beside: bool) -> None:
        if stage.compiled:
            wait(compilations)
        if not is_beside:
            on_outcome(StageRun(stage, processes, None).run())
            return
        with TemporaryFile("a+", errors="replace") as log:
            on_outcome(StageRun(stage, processes, log).run())
            log.seek(0)
            print(f"\n{log.read()}", end="", flush=True)

    with (
        ThreadPoolExecutor(1) as foreground,
        ThreadPoolExecutor(1) as compiler,
        ThreadPoolExecutor(BACKGROUND_STAGES_AT_ONCE) as background,
    ):
        try:
            futures = []
            for stage in sorted(stages, key=lambda stage: not stage.compiles):
                is_beside = is_parallel and (stage.compiles or stage.background)
                threads = (compiler if stage.compiles else background) if is_beside else foreground
                futures.append(threads.submit(run, stage, is_beside))
                if stage.compiles:
                    compilations.append(futures[-1])
            for future in as_completed(futures):
                future.result()
        except BaseException:
            for threads in (foreground, compiler, background):
                threads.shutdown(wait=False, cancel_futures=True)
            processes.interrupt()
            raise
