"""The real blocking client on the simulated network, for the threads of ``threads.py``."""

from functools import partial
from inspect import iscoroutine

from greenlet import getcurrent

from kvorum.client.async_client import AsyncClient
from kvorum.client.sync_client import Client
from kvorum.errors import TRANSIENT_ERRORS, Refused
from kvorum.simulator.runtime.blocking_client import KillableRuntime
from kvorum.simulator.runtime.coroutine_client import CoroutineClient
from tests.support.api_model.threads import Event


class ThreadedClient(Client):
    def __init__(self, threads, io, timeout_us):
        # The constructor of ``Client`` is skipped, because it opens real connections.
        self.runtime = _Runtime(threads, io, timeout_us)
        self.runtime.client = self
        self.io = io
        # The asyncio client on the same connections, with methods that need no ``await``.
        self.asyncio = _Awaiting(_AsyncClient(self.runtime))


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
        wake, thread = self._threads.waker(), getcurrent()

        def on_done(request):
            if not isinstance(request.error, TRANSIENT_ERRORS):
                self._threads.note_response(thread)
            call.settled()
            wake()

        def submit(session):
            for request in batch:
                request.on_done = partial(on_done, request)
                call.open += 1
                session.submit(request)

        self._io.call_session(submit)

    def wait(self, call, batch):
        try:
            self._threads.wait(lambda: call.open <= call.enough)
        except BaseException:
            for request in batch:
                self._io.session.abandon(request)
            raise

    def sleep(self, duration):
        self._threads.sleep(duration)

    def wait_for(self, signal, duration):
        if not signal.is_set:
            signal.wake = self._threads.waker()
            self._threads.wait(lambda: signal.is_set, duration and max(0, duration))

    def idle_unless(self, stopped, duration):
        if isinstance(stopped, Event):
            stopped.wait(duration / 1e6)
        else:
            self._threads.wait(stopped.is_set, duration)


class _AsyncClient(AsyncClient):
    def __init__(self, runtime):
        self.runtime = _AsyncRuntime(runtime)


class _AsyncRuntime(CoroutineClient):
    """Suspends the calling thread instead of the coroutine, so each thread acts as one task."""

    def __init__(self, runtime):
        super().__init__(runtime._io, runtime.timeout_us)
        self._blocking = runtime

    def submit(self, batch, call):
        self._blocking.submit(batch, call)

    async def wait(self, call, batch):
        self._blocking.wait(call, batch)

    async def sleep(self, duration):
        self._blocking.sleep(duration)

    async def wait_for(self, signal, duration):
        self._blocking.wait_for(signal, duration)


class _Awaiting:
    """Runs the coroutines of an object's methods, and of the tables and sets that they return."""

    def __init__(self, target):
        self._target = target

    def __getitem__(self, key):
        return _Awaiting(self._target[key])

    def __getattr__(self, name):
        def call(*arguments, **options):
            result = getattr(self._target, name)(*arguments, **options)
            if not iscoroutine(result):
                return _Awaiting(result)
            try:
                result.send(None)
            except StopIteration as end:
                return end.value
            raise AssertionError(f"{name} needs an event loop")

        return call
