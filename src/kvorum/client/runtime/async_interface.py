"""The interface through which all requests of a client are run.

``python -m scripts.unasync`` generates the blocking version in ``interface.py`` from this file.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterable
from typing import Any, TypeVar

from kvorum.client.arguments import V
from kvorum.client.ops import multi_request, requests
from kvorum.client.ops.requests import Call, Request
from kvorum.client.results import Stored
from kvorum.client.runtime.base import AsyncPauses
from kvorum.errors import KvorumError, Throttled

T = TypeVar("T")


class AsyncRuntime(AsyncPauses):
    """Runs the requests of one client."""

    # Creates the object that counts unfinished requests for ``submit`` and ``wait``.
    new_call: type[Call] = Call

    @abstractmethod
    def submit(self, batch: list[Any], call: Any) -> None:
        """Send requests, and add them to the number of unfinished requests in ``call``."""

    @abstractmethod
    async def wait(self, call: Any, batch: list[Any]) -> None:
        """Wait for the requests in ``batch`` to finish.

        The wait ends when the number of unfinished requests has dropped to the threshold
        ``call.enough``.
        """

    @abstractmethod
    def release(self, puts: Iterable[requests.Put[Any]]) -> None:
        """Declare that these puts will not be resent, so that nodes can forget their ids."""

    @abstractmethod
    async def close(self) -> None:
        """Close all connections. Pending requests fail."""

    async def save_positions(self) -> None:
        """Save the positions of all change feeds. Called before the client is closed."""
        for reader in list(self.readers):
            await reader.save_or_warn()

    async def run(self, request: Request[T]) -> T:
        """Run one request, and return its result or raise its error."""
        if self.starting_feeds:
            request.timeout = await self._wait_for_feeds(request.timeout or self.timeout_us)
        call = self.new_call()
        self.submit([request], call)
        await self.wait(call, [request])
        return request.outcome()

    async def run_many(
        self,
        batch: Iterable[Request[Any] | KvorumError],
        return_exceptions: bool,
        window: int = multi_request.WINDOW,
        waits_for_limits: bool = False,
    ) -> list[Any]:
        """Run requests in a pipeline, and return their results in order.

        With ``return_exceptions``, a failed request's result is its error. Otherwise the first
        error is raised after all requests have finished. With ``waits_for_limits``, throttled
        requests are resent for as long as some of them get through.
        """
        if self.starting_feeds:
            await self._wait_for_feeds(self.timeout_us)
        pipeline = multi_request.Pipeline(batch, window, self.bulk_window)
        call = self.new_call()
        while not pipeline.finished:
            for part in pipeline.refill(self.now(), waits_for_limits):
                self.submit(part, call)
            if pipeline.is_throttled:
                call.enough = 0
                await self.wait(call, pipeline.open_requests())
                waits_for_limits = await self._resend_throttled(pipeline.open_requests())
                call = self.new_call()
                for part in pipeline.refill(self.now()):
                    self.submit(part, call)
            call.enough = call.open // 2
            await self.wait(call, pipeline.open_requests())
        results = pipeline.results()
        return results if return_exceptions else multi_request.all_succeeded(results)

    async def _resend_throttled(self, batch: list[Request[Any]]) -> bool:
        """Resend the throttled ones among finished requests. Return False if that is hopeless."""
        # Imported here because few clients are ever throttled.
        from kvorum.client.ops.throttled_requests import ThrottledRequests

        throttled = ThrottledRequests(batch)
        while batch := throttled.next_round():
            await self.sleep(throttled.pause_us)
            call = self.new_call()
            self.submit(batch, call)
            await self.wait(call, batch)
        return not throttled.is_hopeless

    async def run_page(self, request: Request[T]) -> T:
        """Like ``run``, but wait for a rate limit, which the previous page may have exceeded."""
        try:
            return await self.run(request)
        except Throttled:
            await self._resend_throttled([request])
        return request.outcome()

    async def run_update(self, update: multi_request.Update[V]) -> Stored[V]:
        """Run the reads and writes of a read-modify-write, with a backoff after conflicts."""
        deadline = self.now() + self.timeout_us
        if self.starting_feeds:
            await self._wait_for_feeds(self.timeout_us)
        try:
            while True:
                call = self.new_call()
                self.submit([update.request], call)
                await self.wait(call, [update.request])
                error = update.request.error
                if isinstance(error, Throttled) and update.puts:
                    # Starting over would not help, because the read may use up the limit again.
                    pause_us = max(error.wait_ms, 1) * 1000
                    if self.now() + pause_us < deadline:
                        await self.sleep(pause_us)
                        continue
                if not update.advance(is_in_time=self.now() < deadline):
                    return update.outcome()
                if update.backoff_us:
                    left = max(0, deadline - self.now())
                    await self.sleep(min(self.random_below(update.backoff_us), left))
        finally:
            self.release(update.puts)
