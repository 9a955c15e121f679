"""Application threads on the simulator's clock.

Each thread is a greenlet, which runs only when the simulator's scheduler resumes it. Programs can
therefore use the blocking client, triggers and commands concurrently, and a seed still determines
the whole run.
"""

from types import SimpleNamespace

from greenlet import getcurrent, greenlet


class Threads:
    def __init__(self, schedule, on_error):
        """``on_error`` is called while a thread's uncaught exception is being handled."""
        self._schedule = schedule
        self._on_error = on_error
        self._main = getcurrent()
        self.running = {}
        self._waiting = {}
        self.is_over = False

    def note_response(self, thread):
        thread.last_response_at = self._schedule.now

    @property
    def last_response_at(self):
        """When a request of the calling thread last had a result other than a transient error."""
        return getattr(getcurrent(), "last_response_at", 0)

    def start(self, function, name=""):
        """Start a thread in a later event. Return an event that is set when it has ended."""
        ended = Event(self)

        def run():
            try:
                function()
            except Exception:
                self._on_error()
            finally:
                del self.running[thread]
                ended.set()

        thread = greenlet(run, self._main)
        self.running[thread] = name
        self._schedule.after(0, thread.switch)
        return ended

    def waker(self):
        """Return a function that makes the calling thread evaluate its ``wait`` condition again."""
        thread = getcurrent()
        return lambda: self._schedule.after(0, self._resume, thread)

    def _resume(self, thread):
        if thread in self._waiting:
            thread.switch()

    def interrupt(self, thread, error):
        """Raise an exception in a thread that is waiting. Only an event may call this."""
        if thread in self._waiting:
            thread.throw(error)

    def wait(self, is_over, timeout_us=None):
        """Suspend the calling thread until ``is_over()`` holds after a wake-up, or the timeout."""
        thread, schedule = getcurrent(), self._schedule
        assert thread is not self._main, "only a thread can wait"
        deadline = None if timeout_us is None else schedule.now + timeout_us
        if deadline is not None:
            schedule.at(deadline, self._resume, thread)
        while not is_over() and (deadline is None or schedule.now < deadline):
            self._waiting[thread] = None
            try:
                self._main.switch()
            finally:
                del self._waiting[thread]

    def sleep(self, duration_us):
        self.wait(lambda: False, duration_us)

    def kill_all(self):
        """Unwind the threads of a run that has failed. Their cleanup code may wait again."""
        self.is_over = True
        while started := [thread for thread in self.running if thread]:
            started[0].throw()

    def as_module(self):
        """Return a replacement for the module ``threading``, for the renewals of leases."""
        return SimpleNamespace(
            Event=lambda: Event(self),
            Lock=lambda: Lock(self),
            Thread=lambda target, name, daemon: Thread(self, target, name),
            current_thread=getcurrent,
        )


class Event:
    def __init__(self, threads):
        self._threads = threads
        self._is_set = False
        self._wakers = []

    def is_set(self):
        return self._is_set

    def set(self):
        self._is_set = True
        while self._wakers:
            self._wakers.pop(0)()

    def wait(self, timeout=None):
        self._wakers.append(self._threads.waker())
        self._threads.wait(self.is_set, None if timeout is None else round(timeout * 1e6))


class Lock:
    def __init__(self, threads):
        self._threads = threads
        self._released = None

    def acquire(self, blocking=True):
        while blocking and self._released is not None:
            self._released.wait()
        if self._released is not None:
            return False
        self._released = Event(self._threads)
        return True

    def release(self, *error):
        released, self._released = self._released, None
        released.set()

    __enter__, __exit__ = acquire, release


class Thread:
    def __init__(self, threads, target, name):
        self._threads, self._target, self._name = threads, target, name
        self._thread = self._ended = None

    def start(self):
        self._ended = self._threads.start(self._run, self._name)

    def _run(self):
        self._thread = getcurrent()
        self._target()

    def join(self):
        if getcurrent() is not self._thread:
            self._ended.wait()
