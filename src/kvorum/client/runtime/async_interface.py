"""The interface through which all requests of a client are run.

``python -m scripts.unasync`` generates the blocking version in ``interface.py`` from this file.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain
from typing import Any, TypeVar

from kvorum.client.arguments import V
from kvorum.client.ops import multi_request, requests
from kvorum.client.ops.outage_limit import OutageLimit
from kvorum.client.ops.requests import Call, Request
from kvorum.client.results import Stored
from kvorum.client.runtime.base import AsyncPauses
from kvorum.errors import BatchFailed, Conflict, KvorumError, Throttled, error_of_batch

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
    async def close(self) -> None:
        """Close all connections. Pending requests fail."""

    async def save_positions(self) -> None:
        """Save the positions of all change feeds, and let the cleanup of locks finish.

        Called before the client is closed.
        """
        for ended in self.running_lease_cleanups():
            await self.wait_for(ended, self.timeout_us)
        for reader in list(self.readers):
            await reader.save_or_warn()

    async def run(self, request: Request[T]) -> T:
        """Run one request, and return its result or raise its error."""
        if self.starting_feeds:
            request.timeout = await self._wait_for_feeds(request.timeout or self.timeout_us)
        if self.iterators or self.waiting_writes:
            await self._read_earlier_states([request])
        call = self.new_call()
        self.submit([request], call)
        await self.wait(call, [request])
        return request.outcome()

    async def _read_earlier_states(self, batch: list[Any]) -> None:
        """Read what open iterators need to know before the writes in ``batch`` are sent.

        That uses at most half of a write's timeout. The caller must submit the batch without
        awaiting anything else first.
        """
        puts = [request for request in batch if isinstance(request, requests.Put)]
        if not puts:
            return
        topology = self.routes.topology
        assert topology is not None
        reads = [
            read
            for iterator in list(self.iterators)
            for read in iterator.reads_before(puts, topology.hash_key)
        ]
        if not reads and puts[0].table not in self.waiting_writes:
            return
        began = self.now()
        deadline = began + (puts[0].timeout or self.timeout_us) // 2
        with self._turn_to_write(puts[0].table) as turn:
            while reads:
                for read in reads:
                    read.request.timeout = max(1, deadline - self.now())
                results = await self.run_many(
                    [read.request for read in reads], True, waits_for_limits=True
                )
                reads = [
                    further
                    for read, result in zip(reads, results, strict=True)
                    for further in read.iterator.keep_state(read, result)
                ]
            await self.wait_for(turn, None)
        for put in puts:
            put.timeout = max(1, (put.timeout or self.timeout_us) - (self.now() - began))

    async def run_many(
        self,
        batch: Iterable[Request[Any] | KvorumError],
        return_exceptions: bool,
        window: int = multi_request.WINDOW,
        waits_for_limits: bool = False,
        outage: OutageLimit | None = None,
        is_bulk_write: bool = False,
    ) -> list[Any]:
        """Run requests in a pipeline, and return their results in order.

        With ``return_exceptions``, a failed request's result is its error. Otherwise the first
        error is raised after all requests have finished. With ``waits_for_limits``, throttled
        requests are resent for as long as some of them get through. With ``outage``, the remaining
        requests fail without being sent once no node has responded for the timeout. With
        ``is_bulk_write``, the error that is raised accounts for all writes (``error_of_batch``).
        """
        if self.starting_feeds:
            began = self.now()
            await self._wait_for_feeds(self.timeout_us)
            if outage is not None:
                outage.note_delay(self.now() - began)
        pipeline = multi_request.Pipeline(batch, window, self.bulk_window, outage)
        call = self.new_call()
        try:
            while not pipeline.finished:
                await self._submit_parts(pipeline.refill(self.now(), waits_for_limits), call)
                if pipeline.is_throttled:
                    call.enough = 0
                    await self.wait(call, pipeline.open_requests())
                    waits_for_limits = await self._resend_throttled(pipeline.open_requests())
                    call = self.new_call()
                    await self._submit_parts(pipeline.refill(self.now()), call)
                call.enough = call.open // 2
                await self.wait(call, pipeline.open_requests())
        except KvorumError as error:
            # The caller's iterator has failed, or the client was closed.
            if not is_bulk_write:
                raise
            call.enough = 0
            with suppress(KvorumError):
                await self.wait(call, pipeline.submitted_requests())
            if isinstance(batch_error := error_of_batch(pipeline.abort(error)), BatchFailed):
                raise batch_error from error
            raise
        results = pipeline.results()
        if is_bulk_write and not return_exceptions and (batch_error := error_of_batch(results)):
            raise batch_error
        return results if return_exceptions else multi_request.all_succeeded(results)

    async def _submit_parts(self, parts: Iterator[list[Any]], call: Call) -> None:
        """Submit the next requests of a pipeline. Producing them can start an iterator."""
        for part in parts:
            if self.iterators or self.waiting_writes:
                part.extend(chain.from_iterable(parts))  # One round of reads serves them all.
                await self._read_earlier_states(part)
            self.submit(part, call)

    async def run_bulk(
        self, batch: Iterable[Request[Any] | KvorumError], return_exceptions: bool, *, writes: bool
    ) -> list[Any]:
        """Run the requests of one of the ``_many`` calls."""
        outage = OutageLimit(self)
        return await self.run_many(
            batch, return_exceptions, waits_for_limits=True, outage=outage, is_bulk_write=writes
        )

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
        clock = multi_request.UpdateClock(self.now(), self.timeout_us)
        if self.starting_feeds:
            await self._wait_for_feeds(self.timeout_us)
        try:
            while True:
                request, call, sent_at = update.request, self.new_call(), self.now()
                request.timeout = max(1, clock.left_us(sent_at))
                if self.iterators or self.waiting_writes:
                    await self._read_earlier_states([request])
                self.submit([request], call)
                await self.wait(call, [request])
                now = self.now()
                clock.note_request(request, now - sent_at)
                if isinstance(request.error, Throttled) and update.puts:
                    # Starting over would not help, because the read may use up the limit again.
                    pause_us = max(request.error.wait_ms, 1) * 1000
                    if pause_us < clock.retry_left_us(now):
                        await self.sleep(pause_us)
                        continue
                if not update.advance(
                    is_in_time=clock.retry_left_us(now) > 0, has_time_left=clock.left_us(now) > 0
                ):
                    if update.has_one_timeout and isinstance(request.error, Conflict):
                        # The caller is promised the conflict at the timeout, and not before.
                        await self.sleep(max(0, clock.deadline - self.now()))
                    return update.outcome()
                clock.note_merge(self.now() - now)
                if isinstance(request, requests.Put) and not update.has_one_timeout:
                    clock.restart(self.now())
                if update.backoff_us:
                    left_us = max(0, clock.retry_left_us(self.now()) // 2)
                    await self.sleep(min(self.random_below(update.backoff_us), left_us))
        finally:
            self.release(update.puts)
