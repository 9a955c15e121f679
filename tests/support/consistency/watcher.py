"""A blocking client that keeps its objects open: sets, maps and a change feed."""

from random import Random
from typing import Final

import kvorum
from tests.support.consistency.calls import Caller
from tests.support.consistency.history import WHOLE, Contents
from tests.support.consistency.plans import ELEMENTS, Key

APPOINTMENTS: Final = 4


class Watcher:
    def __init__(self, caller: Caller, number: int, client: kvorum.Client) -> None:
        scenario = caller.history.scenario
        self._caller, self._number, self._client = caller, number, client
        self._random = Random(f"watcher/{scenario.seed}")
        self._objects = {
            key: (client.sets if key.table == "set" else client.maps)(key.table)[key.name]
            for key in scenario.keys
            if key.table in ("set", "map")
        }
        # The contents of the atomic table, according to its feed.
        self._mirror = {key: Contents({}) for key in scenario.keys if key.table == "atomic"}
        if self._mirror:
            self._feed = client.table("atomic", values=kvorum.JSON).changes(timeout_seconds=0.2)

    def look(self) -> None:
        if self._objects:
            key, element = self._random.choice(list(self._objects)), self._random.choice(ELEMENTS)
            with self._caller.recording(self._number, "in", key) as call:
                if key.table == "set":
                    values = [True] * (element in self._objects[key])
                else:
                    values = filter(None, [self._objects[key].get(element)])
                call.found[key] = Contents({element: frozenset(values)}, only=element)
        if self._mirror:
            with self._caller.recording(self._number, "feed", Key("atomic", "")) as call:
                for change in self._feed:
                    values = frozenset(() if change.deleted else [change.value["number"]])
                    self._mirror[Key("atomic", change.key)] = Contents({WHOLE: values})
                call.found = dict(self._mirror)

    def postpone(self) -> None:
        """Move each record of a range to a later page, in the loop that reads the range."""
        table, handled = self._client.table("default", values=kvorum.JSON), []
        table.set_many({("room", f"{number:03}"): number for number in range(APPOINTMENTS)})
        for record in table.range("room", first_page_size=1, limit=2 * APPOINTMENTS):
            handled.append(record.value)
            table.set("room", record.value, sort_key=f"{int(record.sort_key) + 100:03}")
            table.delete("room", sort_key=record.sort_key)
        if handled != list(range(APPOINTMENTS)):
            self._caller.failures.append(f"repeated: a loop has handled the records {handled}")
