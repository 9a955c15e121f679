"""Private clients and tables, and accidents, for the steps of this package."""

from contextlib import contextmanager

from greenlet import GreenletExit, getcurrent

import kvorum
from kvorum.client.ops.requests import Put
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.faults.node_faults import inject_fault
from kvorum.simulator.plans.plan import PlannedFault
from tests.support.api_model.program import UNAVAILABLE

STEPS = {}


def waiting_step(function):
    """Register a function of a ``Scene``."""
    STEPS[function.__name__] = function
    return function


class Canceled(BaseException):
    """Interrupts a call, as Ctrl-C or the cancellation of a task does."""


class Process:
    """An application with a client of its own. It sees the client's requests, and can die."""

    def __init__(self, program, only):
        self._program = program
        self.client = program.new_client(only)
        self.requests = 0
        self.is_dead = False
        self._writes = []
        runtime = self.client.runtime
        self._submit, runtime.submit = runtime.submit, self._count_and_submit

    def _count_and_submit(self, batch, call):
        if self.is_dead:
            raise GreenletExit
        self.requests += len(batch)
        writes = [request for request in batch if isinstance(request, Put)]
        self._writes = [write for write in self._writes if not write.done] + writes
        self._submit(batch, call)

    @property
    def is_writing(self):
        return not all(write.done for write in self._writes)

    def die(self, closes_connections):
        """Send nothing further. A machine that loses power does not close its connections."""
        self.is_dead = True
        if closes_connections:
            self.close()

    def close(self):
        self.client.io.call_session(lambda session: session.close())

    def stall(self, duration_us, recovery_us):
        """Cut the process off from the cluster."""
        program, now = self._program, self._program.now()
        number = program.world.clients.index(self.client.io) + 1
        inject_fault(program.world, PlannedFault(now, "isolate_client", number, 0, duration_us))
        program.stopwatch.disturbances[self.client.io.host] = now, now + duration_us + recovery_us


class Scene:
    """The context of one step."""

    def __init__(self, caller):
        self.caller = caller
        self.program, self.random = caller.program, caller.random
        self.began = self.now
        self.name = f"waiting{self.program.new_number()}"
        self.processes = []

    @property
    def now(self):
        return self.program.now()

    @property
    def nodes(self):
        """The members to which a client may be restricted. It is empty if one of them leaves."""
        plan = self.program.plan
        is_shrinking = any(fault.kind == "leave" for fault in plan.faults)
        return () if is_shrinking else range(1, plan.members + 1)

    def start_processes(self, nodes):
        """Start a process for each node number. With 0, it may use all nodes."""
        started = [None] * len(nodes)

        def start(index):
            started[index] = Process(self.program, nodes[index])

        self.program.together([lambda index=index: start(index) for index in range(len(nodes))])
        self.processes += started
        return started

    def create_table(self, resolution):
        client = self.caller.client
        self.program.insist(lambda: client.create_table(self.name, resolution=resolution))

    @contextmanager
    def despite_faults(self, process=None):
        """Allow the errors that a fault causes, but only after a fault."""
        program, began = self.program, self.now
        host = process and process.client.io.host
        try:
            yield
        except kvorum.KvorumError as error:
            if process is not None and process.is_dead:
                return
            if isinstance(error, kvorum.UnknownTable):
                began = self.began
            elif not isinstance(error, (*UNAVAILABLE, kvorum.LockLost)):
                raise
            if isinstance(error, UNAVAILABLE):
                is_excused = program.explains(error, began)
            else:
                is_loss = isinstance(error, kvorum.LockLost)
                exemption = Exemption.INTERRUPTED_LOCK if is_loss else Exemption.FAILED_REQUEST
                is_excused = program.excuse(
                    exemption.when(not program.stopwatch.is_healthy(host, began))
                )
            if not is_excused:
                raise

    def cancel_later(self, delay_us, is_due=lambda: True):
        """Interrupt the calling thread after a delay, if ``is_due()`` holds then."""
        threads, thread = self.program.threads, getcurrent()
        self.program.world.schedule.after(
            delay_us, lambda: is_due() and threads.interrupt(thread, Canceled())
        )
