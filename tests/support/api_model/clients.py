"""The real blocking client on the simulated network, for the threads of ``threads.py``."""

from kvorum.client.sync_client import Client
from kvorum.errors import Refused
from kvorum.simulator.runtime.blocking_client import KillableRuntime
from tests.support.api_model.threads import Event


class ThreadedClient(Client):
    def __init__(self, threads, io, timeout_us):
        # The constructor of ``Client`` is skipped, because it opens real connections.
        self.runtime = _Runtime(threads, io, timeout_us)
        self.runtime.client = self
        self.io = io


class _Runtime(KillableRuntime):
    """Suspends the calling thread while it waits, instead of running the simulation."""

    def __init__(self, threads, io, timeout_us):
        super().__init__(io, timeout_us, killed_at=0)
        self._threads = threads

    def close(self):
        self.save_positions()
        super().close()

    def submit(self, batch, call):
        if self._threads.is_over:
            raise Refused("the run is over")  # A discarded feed saves its position.
        wake = self._threads.waker()

        def on_done():
            call.settled()
            wake()

        def submit(session):
            for request in batch:
                request.on_done = on_done
                call.open += 1
                session.submit(request)

        self._io.call_session(submit)

    def wait(self, call, batch):
        self._threads.wait(lambda: call.open <= call.enough)

    def sleep(self, duration):
        self._threads.sleep(duration)

    def idle_unless(self, stopped, duration):
        if isinstance(stopped, Event):
            stopped.wait(duration / 1e6)
        else:
            self._threads.wait(stopped.is_set, duration)
