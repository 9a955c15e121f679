"""The context of one step of a program: its client, its table and key, and its random choices."""

from collections import defaultdict
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from random import Random
from typing import Any

import kvorum
from kvorum.client.arguments import codec_of
from tests.support.api_model import options as quorums
from tests.support.api_model.calls import VALUES
from tests.support.api_model.cases import RandomCases
from tests.support.api_model.model.atomic import AtomicRecord
from tests.support.api_model.model.history import NEVER, SECOND, Call, Mismatch, Outcome
from tests.support.api_model.model.tables import RECORD_KEYS, TableModel

TTLS_SECONDS = (1, 3, 8, 3600)
FIELD_PREFIX = "field é"


class LiveTable(TableModel):
    """A table's model, and what the program's threads share about the table."""

    def __init__(self, plan, resolution, n, encodings):
        has_quorum = plan.r + plan.w > n or resolution in ("atomic", "dynamodb")
        super().__init__(plan.name, resolution, plan.ttl_seconds * SECOND, has_quorum)
        self.plan = plan
        self.encodings = encodings
        # The first call of ``create_table`` that has succeeded.
        self.creation = None
        self.ids = set()
        # Set while no new step may begin on the table.
        self.is_reserved = False
        # The steps that are running on the table.
        self.steps = []
        # The ``Read`` of each record that has returned last.
        self.reads = {}
        # The acknowledged writes of each record, as pairs of a call and a ``Stored``.
        self.stored = {key: [] for key in RECORD_KEYS}
        # The content types with which each number was written to each record.
        self.content_types = defaultdict(set)
        # The records to which ``add`` was applied. Their numbers are not known in advance.
        self.sums = set()
        # For a DynamoDB table: the call, record and number of each put, and whether a transaction
        # may have locked items.
        self.numbers_written = []
        self.has_transactions = False
        # The state of consumers and other long-lived parts of the program, by name.
        self.parts = {}


@dataclass(frozen=True)
class Read:
    call: Call
    values: frozenset
    context: Any
    context_text: str


@dataclass
class Caller:
    program: Any
    client: Any
    table: LiveTable
    key: tuple[str, str]
    random: Random
    encoding: Any
    # The writes that other threads of the client have just sent for the same record.
    sent_before: list[Call] = field(default_factory=list)
    # The source of the step's cases; see ``cases.py``. By default they are random.
    cases: Any = None

    def __post_init__(self):
        self.cases = self.cases or RandomCases(self.random)

    def at(self, key):
        return replace(self, key=key)

    @property
    def now(self):
        return self.program.now()

    @property
    def record(self):
        return self.table.records[self.key]

    @property
    def is_atomic(self):
        return isinstance(self.record, AtomicRecord)

    @property
    def where(self):
        """The arguments that select the record after its key."""
        return {"sort_key": self.key[1]} if self.key[1] else {}

    def chance(self, share):
        return self.random.random() < share

    def choose(self, name, cases, usual=0):
        """Choose one of the cases. A random program has the first at least in the share ``usual``.

        ``name`` tells the choices of one step apart.
        """
        return self.cases.choose(name, cases, usual)

    def branch(self, name, cases, usual=0):
        """Like ``choose``, but a tour also tries all later choices for each of these cases."""
        return self.cases.branch(name, cases, usual)

    def some_keys(self):
        keys = self.program.keys
        return self.random.sample(keys, self.random.randint(1, len(keys)))

    def open(self, name=""):
        """Return the table as ``client.table`` does, whatever its type."""
        if self.table.resolution == "counter":
            return self.client.table(name or self.table.name, values=kvorum.JSON)
        return self.client.table(name or self.table.name, values=self.encoding.codec)

    def open_elements(self, name=""):
        name = name or self.table.name
        if self.table.resolution == "counter":
            return self.client.counters(name)
        method = self.client.sets if self.table.resolution == "set" else self.client.maps
        return method(name, values=self.encoding.codec)

    def lifetime(self):
        """Choose a time to live, often none. Return it in microseconds, and as arguments."""
        seconds = self.choose("lifetime", (0, *TTLS_SECONDS), 1 - self.program.lifetime_share)
        if not seconds:
            return 0, {}
        given = timedelta(seconds=seconds) if self.chance(0.3) else seconds
        return seconds * SECOND, {"ttl_seconds": given}

    def content_type(self):
        """Choose a content type, often the codec's. Return it as arguments."""
        return dict(self.choose("content type", ({}, {"content_type": "text/x-model"}), 0.8))

    def value_of(self, number, options=None):
        """Return the value for a number that is about to be written with these options."""
        content_type = (options or {}).get("content_type")
        default = codec_of(self.encoding.codec).content_type
        self.table.content_types[self.key, number].add(content_type or default)
        return self.encoding.value_of(number)

    # Recording calls.

    def begin(self):
        call = Call(self.now, follows=list(self.sent_before))
        self.sent_before.append(call)
        return call

    def end(self, call, result, options=None):
        """Record the result of a call, which may be an exception, and check its quorum."""
        outcome = Outcome.OK
        if isinstance(result, Exception):
            outcome = Outcome.REFUSED if isinstance(result, kvorum.Refused) else Outcome.UNKNOWN
        self.program.note(f"{self.key}, called at {call.began}: {result!r}")
        call.end(self.now, outcome, self.program.faults, self.table.has_quorum)
        if self.table.drop.precedes(call):
            is_temporary = isinstance(result, kvorum.OutcomeUnknown | kvorum.QuorumNotMet)
            if isinstance(result, kvorum.Found | kvorum.Stored) or (
                is_temporary and call.is_healthy
            ):
                raise Mismatch(f"not refused: a call on a dropped table has ended with {result!r}")
        if isinstance(result, kvorum.Found) and self.table.has_quorum:
            call.is_reliable = call.is_healthy or not (
                result.fallback_read or result.may_miss_acknowledged
            )
        if isinstance(result, kvorum.Stored):
            self.table.stored[self.key].append((call, result))
            call.index = result.index if self.is_atomic else 0
            if self.table.has_quorum and not result.fallbacks_acked:
                call.visible_at = call.ended
        if not self.is_atomic and isinstance(result, kvorum.Stored) and result.acks:
            quorums.check_write(
                self.table.plan, call, result, options or {}, self.program.has_fallbacks
            )
        elif not self.is_atomic and hasattr(result, "fallback_read"):
            quorums.check_read(self.table.plan, call, result, options or {})

    def run(self, call, function, /, *arguments, **options):
        """Call a method of the client, and record how ``call`` ends."""
        self.program.note(f"calls {getattr(function, '__name__', '')}{arguments} {options}")
        try:
            result = function(*arguments, **options)
        except kvorum.KvorumError as error:
            self.end(call, error)
            raise
        self.end(call, result, options)
        return result

    def read(self, function, /, *arguments, **options):
        """Run a call that writes nothing. Return its ``Call`` and its result."""
        call = Call(self.now)
        return call, self.run(call, function, *arguments, **options)

    def listing(self, function, /, *arguments, **options):
        """Run a listing or a range read to its end. Return its ``Call`` and a list of its rows.

        The listing is as reliable as a get, unless it warns that it may be incomplete.
        """
        self.program.note(f"lists {function.__name__}{arguments} {options}")
        warnings = self.program.warning_count()
        call, rows = self.read(lambda: list(function(*arguments, **options)))
        if self.program.warning_count() > warnings and call.is_healthy:
            raise Mismatch("false warning: a listing of a healthy cluster may be incomplete")
        call.is_reliable |= self.table.has_quorum and self.program.warning_count() == warnings
        return call, rows

    @contextmanager
    def expecting(self, error_class, what):
        try:
            yield
        except error_class:
            return
        raise Mismatch(f"not refused: {what} has not raised {error_class.__name__}")

    # Translating results.

    def numbers(self, values):
        numbers = [self.encoding.number_of(value) for value in values]
        if len(set(numbers)) < len(numbers):
            raise Mismatch(f"wrong value: {numbers} has a duplicate")
        return frozenset(numbers)

    def contents(self, plain):
        """Translate the result of ``read()`` for a set, map or counter."""
        if self.table.resolution == "counter":
            return plain or 0
        if self.table.resolution == "set":
            return self.numbers(plain or ())
        return {
            int(name.removeprefix(FIELD_PREFIX)): self.encoding.number_of(value)
            for name, value in (plain or {}).items()
        }

    def contents_of(self, found):
        """Translate a ``Found`` of any type of table."""
        if self.table.resolution == "set":
            return frozenset(map(self.encoding.number_of, found.values))
        if self.table.resolution in ("map", "counter"):
            return self.contents(found.value)
        return self.numbers(found.values)

    def expiry_of(self, found):
        if found.expires_at is None:
            return NEVER
        since_1970 = found.expires_at - datetime.fromtimestamp(0, UTC)
        return since_1970 // timedelta(microseconds=1) - self.program.epoch_us

    def check_found(self, call, found, is_single=False):
        """Check the result of a read. ``is_single`` says that it was a get, and not a listing."""
        contents = self.contents_of(found)
        check = self.record.observe if is_single and self.is_atomic else self.record.check
        check(call, contents, self.expiry_of(found))
        if self.table.resolution in VALUES and self.key not in self.table.sums:
            self._check_content_types(found)
        return contents

    def _check_content_types(self, found):
        for sibling in found.siblings:
            if sibling.value is not None:
                written = self.table.content_types[self.key, self.encoding.number_of(sibling.value)]
                if written and sibling.content_type not in written:
                    raise Mismatch(f"wrong content type: {sibling} was written with {written}")
