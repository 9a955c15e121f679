"""The requests of a program as commands; see ``client.py``."""

import json
from datetime import datetime

import kvorum
from tests.support.api_model.interfaces.client import Response, bytes_of
from tests.support.command_line import kvorum as run_command

NOT_FOUND = 3
# Text as a code: all these refusals have the exit code 1.
REFUSALS = {
    "already has a value": kvorum.Conflict,
    "has changed": kvorum.Conflict,
    "would be": kvorum.Conflict,
    "siblings": kvorum.TooManySiblings,
}


def _flags(options):
    words = []
    for name, value in options.items():
        if name == "sloppy":
            words.append("--sloppy" if value else "--strict")
        elif value is not None and value is not False:
            flag = "--" + {"ttl_seconds": "ttl"}.get(name, name).replace("_", "-")
            words.append(flag if value is True else f"{flag}={value}")
    return words


class CommandLine:
    def __init__(self, address, folder):
        self._address, self._folder = address, folder

    def _run(self, command, *arguments, **options):
        """Return the JSON documents of a command's output, and whether it found its key."""
        words = [*command.split(), "--json", "--nodes", self._address, *_flags(options)]
        result = run_command(*words, *["--"] * bool(arguments), *arguments)
        if result.code and "no table" in result.err:
            raise kvorum.UnknownTable(result.err)
        if result.code not in (0, NOT_FOUND):
            kinds = (kind for text, kind in REFUSALS.items() if text in result.err)
            raise next(kinds, kvorum.BadRequest)(f"kvorum {words} {arguments}: {result.err}")
        return [json.loads(line) for line in result.out.splitlines()], result.code == 0

    def _on_key(self, command, place, *arguments, **options):
        where = {"table": place.table, "sort_key": place.sort_key or None}
        return self._run(command, place.key, *arguments, **where, **options)

    def create_table(self, name, settings):
        self._run("table create", name, **settings)

    def set_table(self, name, settings):
        self._run("table set", name, **settings)

    def drop_table(self, name):
        self._run("table drop", name, yes=True)

    def table_names(self):
        return [table["name"] for table in self._run("table list")[0][0]]

    def get(self, place, after):
        found = self._on_key("get", place, after=after)[0][0]
        times = [one["expires_at"] for one in found["siblings"] if not one["deleted"]]
        expires_at = datetime.fromisoformat(max(times)) if times and all(times) else None
        data = list(map(bytes_of, found["values"]))
        return Response(data, found.get("elements"), found["context"], expires_at)

    def get_many(self, places):
        return [self.get(place, None) for place in places]

    def put(self, place, data, content_type, replace, **options):
        file = self._folder / "value"
        file.write_bytes(data)
        is_blind = not (replace or options.get("context") or options.get("if_absent"))
        options |= {"file": file, "content_type": content_type or None, "blind": is_blind}
        self._on_key("put", place, **options)

    def delete(self, place, **options):
        self._on_key("delete", place, **options)

    def touch(self, place, **options):
        return self._on_key("touch", place, **options)[1]

    def add_to_number(self, place, number, **options):
        return self._on_key("add", place, str(number), **options)[0][0]["sum"].encode()

    def add_to_counter(self, place, amount):
        self._on_key("add", place, str(amount))

    def change(self, place, written, removed, ttl_seconds):
        is_map = isinstance(written, dict)
        if removed and (written or ttl_seconds):
            return NotImplemented
        # `kvorum add` refuses an object, which a client without its model could not put in a set.
        if not is_map and any(isinstance(one, dict) for one in written):
            return NotImplemented
        if removed:
            return self._on_key("delete", place, *(removed if is_map else map(json.dumps, removed)))
        if is_map:
            elements = [f"{name}={json.dumps(value)}" for name, value in written.items()]
        else:
            elements = map(json.dumps, written)
        return self._on_key("add", place, *elements, ttl_seconds=ttl_seconds)

    def keys(self, table, prefix):
        return [bytes_of(row["key"]) for row in self._run("keys", table=table, prefix=prefix)[0]]

    def range(self, table, key, start, end, **options):
        rows, _ = self._run("range", key, table=table, **{"from": start, "to": end}, **options)
        return [row.get("sort_key", "") for row in rows]
