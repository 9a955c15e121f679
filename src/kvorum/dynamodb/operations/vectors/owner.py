"""Runs the searches that other nodes, or this one, ask of this node's replicas.

Searches of different keys take turns, and only one short step runs in each iteration of the event
loop. Other requests are therefore delayed by one step at most, however many searches are running.

In a cluster, searches also pause after each millisecond of work, as background tasks do. A process
that never sleeps keeps its core for a whole time slice of the operating system, for which the other
nodes of the machine would have to wait at each hop of their requests.
"""

from collections import deque
from collections.abc import Callable, Generator
from functools import partial
from typing import Final, NamedTuple

from kvorum.dynamodb.operations.runtime import ApiRuntime
from kvorum.dynamodb.operations.vectors.cache import VectorCache
from kvorum.dynamodb.operations.vectors.replica_search import Declined, Prefetch, ReplicaSearch
from kvorum.dynamodb.operations.vectors.requirements import (
    NEEDS_NUMPY,
    SEARCH_TIMEOUTS,
    is_single_node,
)
from kvorum.dynamodb.operations.vectors.scoring import Scorer
from kvorum.features.atomic.feature import AtomicTables
from kvorum.model.key_hashing import table_id_of
from kvorum.protocol.internal_errors import contain
from kvorum.storage.engine import EngineFailed
from kvorum.storage.prefetch import Wait
from kvorum.wire.messages.vectors import VectorQuery, VectorResponse

WORK_SECONDS: Final = 0.001
PAUSE_SECONDS: Final = 0.001


class _Job(NamedTuple):
    query_id: int
    steps: Generator[Prefetch, None, VectorResponse]
    respond: Callable[[VectorResponse], None]


def _best_scorer() -> type[Scorer]:
    try:
        from kvorum.dynamodb.operations.vectors.numpy_scoring import NumpyScorer
    except Exception:  # NumPy is missing, or was built for another processor or Python version.
        return Scorer
    return NumpyScorer


class VectorOwner:
    """The cached vectors and the running searches of one node."""

    def __init__(self, runtime: ApiRuntime) -> None:
        self._runtime = runtime
        self._node = runtime.node
        self._groups = runtime.node.feature(AtomicTables).groups
        self.cache = VectorCache(runtime.node)
        # The searches of each cached set, by its prefix. Only the first of them is running.
        self._jobs: dict[bytes, deque[_Job]] = {}
        self._ready: deque[bytes] = deque()  # The prefixes whose first search can take a step.
        self._is_step_due = False
        self._worked_seconds = 0.0  # Since the last pause.
        # None until NumPy has been imported, which takes too long for the event loop.
        self._scorer: type[Scorer] | None = None
        runtime.in_thread(_best_scorer, self._on_imported)

    def search(self, query: VectorQuery, respond: Callable[[VectorResponse], None]) -> None:
        """Start a search. ``respond`` is called after this method has returned."""
        jobs = self._jobs.setdefault(query.prefix, deque())
        jobs.append(_Job(query.query_id, self._steps(query, self._node.env.now), respond))
        if len(jobs) == 1:
            self._on_ready(query.prefix)

    def _steps(self, query: VectorQuery, at: int) -> Generator[Prefetch, None, VectorResponse]:
        node, scorer = self._node, self._scorer
        assert scorer is not None
        if scorer is Scorer and not is_single_node(node):
            return VectorResponse(query.query_id, [], refusal=NEEDS_NUMPY)
        if node.env.now - at > SEARCH_TIMEOUTS * node.config.request_timeout_ms * 1000:
            raise Declined("is busy with other searches")
        self._check_replica(query)
        search = ReplicaSearch(
            node, self.cache, query, scorer(query.vector, query.distance, query.count)
        )
        response = yield from search.run()
        self._check_replica(query)
        return response

    def _check_replica(self, query: VectorQuery) -> None:
        """Raise ``Declined`` unless the store has every change before ``query.log_end``."""
        node, groups = self._node, self._groups
        partition = node.ring.partition_of_engine_key(query.prefix)
        log = groups.loaded(partition)
        if node.registry.live(table_id_of(query.prefix)) is None:
            raise Declined("does not know the index")
        if log is None or not (partition in groups.leaders or groups.is_reliable(partition)):
            raise Declined("has no complete replica")
        if log.applied_index + 1 < query.log_end:
            raise Declined("has not applied the latest writes yet")

    def _on_imported(self, scorer: type[Scorer]) -> None:
        self._scorer = scorer
        self._schedule_step()

    def _on_ready(self, prefix: bytes) -> None:
        self._ready.append(prefix)
        self._schedule_step()

    def _schedule_step(self) -> None:
        if self._ready and self._scorer is not None and not self._is_step_due:
            self._is_step_due = True
            pause = 0.0
            if self._worked_seconds >= WORK_SECONDS and not is_single_node(self._node):
                pause, self._worked_seconds = PAUSE_SECONDS, 0.0
            self._runtime.call_later(pause, self._step)

    def _step(self) -> None:
        self._is_step_due = False
        prefix = self._ready.popleft()
        jobs = self._jobs[prefix]
        wait = Wait(partial(self._on_ready, prefix))
        began = self._runtime.stopwatch()
        response = self._advance(jobs[0], wait)
        self._worked_seconds += self._runtime.stopwatch() - began
        if response is not None:
            jobs.popleft().respond(response)
        if not jobs:
            del self._jobs[prefix]
        elif not wait.pending:
            self._ready.append(prefix)
        self._schedule_step()

    def _advance(self, job: _Job, wait: Wait) -> VectorResponse | None:
        """Run one step of a search, and return its response if that step was the last."""
        try:
            prefetch = next(job.steps)
        except StopIteration as end:
            response: VectorResponse = end.value
            return response
        except Declined as declined:
            refusal = str(declined)
        except EngineFailed:
            refusal = "cannot read its storage engine"
        except Exception as error:
            contain(self._node, "a vector search", error)
            refusal = "had an internal error, which its log describes"
        else:
            if prefetch is not None:
                prefetch(wait)
            return None
        return VectorResponse(job.query_id, [], refusal=refusal)
