"""Makes the calls of a scenario through the public API, and records their results."""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final

import kvorum
from kvorum.simulator.runtime.machine import EPOCH
from kvorum.simulator.simulation import NAMES
from tests.support.consistency.history import FOREVER, WHOLE, Call, Contents, History, Outcome
from tests.support.consistency.plans import MISUSES, SECOND, Key, Step
from tests.support.consistency.values import REMOVALS

# A lifetime is a multiple of this, which is longer than any run. An expiry thus names its call.
LIFETIME_SECONDS: Final = 1_000


@dataclass
class OlderModel:
    """The model of the updates. It lacks the field ``note``, which puts write."""

    number: int


def contents_of(table: str, found: kvorum.Found[Any]) -> Contents:
    """Convert a result. Each addition to a counter is a different power of two."""
    if table in ("set", "counter"):
        total = found.value or 0 if table == "counter" else 0
        bits = [str(bit) for bit in range(total.bit_length()) if total >> bit & 1]
        parts = dict.fromkeys(found.values if table == "set" else bits, frozenset([True]))
    elif table == "map":
        parts = {name: frozenset([value]) for name, value in found.fields.items()}
    else:
        parts = {WHOLE: frozenset(value["number"] for value in found.values)}
    ends = [one.expiry for one in found.siblings if one.value is not None]
    if table in ("set", "map") and ends:
        ends = [found.expires_at and int(found.expires_at.timestamp() * SECOND)]
    lifetimes = [(end - EPOCH) // SECOND // LIFETIME_SECONDS if end else FOREVER for end in ends]
    return Contents(parts, frozenset(lifetimes if table != "counter" else ()))


class Caller:
    def __init__(self, history: History, now: Callable[[], int]) -> None:
        self.history = history
        self.failures: list[str] = []
        self.is_final = False
        self._now = now
        self._additions: Counter[Key] = Counter()
        self._with_note: set[int] = set()  # The values that must have the field ``note``.

    @contextmanager
    def recording(self, client: int, kind: str, key: Key) -> Iterator[Call]:
        calls = self.history.calls
        call = Call(len(calls) + 1, client, kind, key, self._now(), is_final=self.is_final)
        calls.append(call)
        try:
            yield call
            call.outcome = Outcome.OK
        except kvorum.TooManySiblings:
            call.outcome = Outcome.REFUSED  # A touch needs one value. That is not an outage.
        except (kvorum.Refused, kvorum.OutcomeUnknown) as error:
            call.outcome = Outcome.REFUSED if isinstance(error, kvorum.Refused) else Outcome.UNKNOWN
            call.error = f"{type(error).__name__}: {error}"
        call.end = self._now()

    async def call(self, number: int, client: kvorum.AsyncClient, step: Step) -> None:
        table = client.table(step.key.table, values=kvorum.JSON)
        with self.recording(number, step.kind, step.key) as call:
            if step.kind in ("get", "range", "items", "keys"):
                await self._read(call, table)
            elif step.kind in MISUSES:
                await self._misuse(call, table)
            elif (stored := await self._write(call, client, step)) is None:
                call.kind = "touch of nothing"
                call.found[call.key] = Contents({})
            else:
                for ack in stored.acks:
                    call.owners += NAMES[ack.member - 1] * (not ack.fallback)
                    call.fallbacks += NAMES[ack.member - 1] * ack.fallback

    async def _read(self, call: Call, table: kvorum.AsyncTable[Any]) -> None:
        key = call.key
        listed = [one for one in self.history.scenario.keys if one.table == key.table]
        call.found = dict.fromkeys([key] if key.name else listed, Contents({}))
        if call.kind == "keys":
            async for name in table.keys():
                del call.found[Key(key.table, name)]
            return
        if call.kind == "get":
            results = [(key.name, await table.get(key.name))]
        elif call.kind == "range":
            results = [(key.name, record.found) async for record in table.range(key.name)]
        else:
            results = [item async for item in table.items()]
        for name, found in results:
            call.found[Key(key.table, name)] = contents_of(key.table, found)
            for value in found.values if key.table in ("siblings", "lww") else ():
                if value["number"] in self._with_note and "note" not in value:
                    self.failures.append(f"lost field: #{call.number} finds {value} in {name}")

    async def _misuse(self, call: Call, table: kvorum.AsyncTable[Any]) -> None:
        """Make a call that must change nothing. The later reads show whether it did."""
        try:
            if call.kind == "update_without_return":
                await table.update(call.key.name, lambda values: None)
            else:
                await table.touch(call.key.name)
        except kvorum.BadRequest as refusal:
            call.kind += f", refused with {type(refusal).__name__}"

    async def _write(
        self, call: Call, client: kvorum.AsyncClient, step: Step
    ) -> kvorum.Stored[Any] | None:
        (kind, name), table = step.key, client.table(step.key.table, values=kvorum.JSON)
        ttl = None
        if step.kind == "touch" or (step.expires and step.kind not in (*REMOVALS, "update")):
            call.lifetime, ttl = call.number, call.number * LIFETIME_SECONDS
        if step.kind == "delete":
            return await table.delete(name)
        if step.kind == "touch":
            return await table.touch(name, ttl)
        if step.kind == "update":
            return await self._update(call, client)
        if kind == "counter":
            bit = self._additions[step.key]
            self._additions[step.key] += 1
            call.part, call.value = str(bit), True
            return await client.counters(kind)[name].add(1 << bit)
        if kind in ("set", "map"):
            call.part = step.element
            elements = (client.sets if kind == "set" else client.maps)(kind)[name]
            if step.kind == "remove":
                return await elements.change(remove=[step.element])
            call.value = True if kind == "set" else call.number
            added = [step.element] if kind == "set" else {step.element: call.number}
            return await elements.change(added, ttl_seconds=ttl)
        call.value, call.lifetime = call.number, call.lifetime or FOREVER
        self._with_note.add(call.number)
        value = {"number": call.number, "note": "kept"}
        if step.kind == "put_many":
            return (await table.put_many({name: value}, ttl_seconds=ttl))[0]
        return await (table.put if step.kind == "put" else table.set)(name, value, ttl_seconds=ttl)

    async def _update(self, call: Call, client: kvorum.AsyncClient) -> kvorum.Stored[Any]:
        def change(values: tuple[OlderModel, ...]) -> OlderModel:
            numbers = frozenset(value.number for value in values)
            call.found[call.key] = Contents({WHOLE: numbers})
            self._with_note.discard(call.number)
            if numbers and numbers <= self._with_note:
                self._with_note.add(call.number)
            return OlderModel(call.number)

        call.value = call.number
        return await client.table(call.key.table, values=OlderModel).update(call.key.name, change)
