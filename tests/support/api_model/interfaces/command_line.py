"""The requests of a program as commands; see ``client.py``."""

import json
from datetime import datetime
from types import SimpleNamespace

import kvorum
from tests.support.api_model.interfaces.client import (
    Change,
    Changes,
    Interface,
    Place,
    Response,
    Sibling,
    Unsupported,
    bytes_of,
    stored_of,
)

NOT_FOUND = 3
FLAGS = {
    "ttl_seconds": "--ttl",
    "timeout_seconds": "--timeout",
    "retry_for_seconds": "--retry-for",
    "filters": "--filter",
    "start": "--from",
    "end": "--to",
}
NEGATIONS = {"sloppy": "--strict", "sloppy_reads": "--strict-reads", "retry": "--no-retry"}
# The functions that ``kvorum trigger --call`` imports from this module.
HANDLERS = SimpleNamespace()


def _flags(options):
    words = []
    for name, value in options.items():
        flag = FLAGS.get(name, "--" + name.replace("_", "-"))
        if name in NEGATIONS and isinstance(value, str):
            raise Unsupported
        if isinstance(value, bool):
            words += [flag] if value else [NEGATIONS[name]] if name in NEGATIONS else []
        elif value is not None:
            words += [f"{flag}={one}" for one in (value if isinstance(value, list) else [value])]
    return words


def _error_of(result):
    if "no table" in result.err:
        return kvorum.UnknownTable
    kind = json.loads(result.err.splitlines()[-1])["kind"]
    return getattr(kvorum, kind, kvorum.BadRequest)


def _stored(document):
    total = document["sum"].encode() if "sum" in document else None
    return stored_of(document["context"], document["acks"], document["w"], total)


def _response(found):
    versions = [one for one in found["siblings"] if not one["deleted"]]
    times = [one["expires_at"] for one in versions]
    expires_at = datetime.fromisoformat(max(times)) if times and all(times) else None
    siblings = [
        Sibling(bytes_of(value), one["content_type"])
        for value, one in zip(found["values"], versions, strict=False)
    ]
    quorum = found["replicas"], found["fallback_read"]
    return Response(siblings, found.get("elements"), found["context"], expires_at, *quorum)


def _table_options(settings):
    limits = settings.get("limits", {})
    others = {name: value for name, value in settings.items() if name != "limits"}
    return others | {"limit": [f"{rate}/s" for rate in limits.values()]}


class CommandLine(Interface):
    def __init__(self, run_command, folder):
        self._run_command, self._folder = run_command, folder
        self._files = 0
        self.triggers = _Triggers(self)

    def run(self, command, *arguments, **options):
        """Return the JSON documents of a command's output, and whether it found its key."""
        words = [*command.split(), "--json", *_flags(options), *["--"] * bool(arguments)]
        result = self._run_command(*words, *arguments)
        # A retry that skips superseded letters fails, but still reports how many it has queued.
        is_partial = command == "dead-letters retry" and '"superseded"' in result.out
        # So does a trigger with new dead letters, and it must not exit with 0.
        if command == "trigger" and '"dead_letters"' in result.out:
            is_partial = json.loads(result.out.splitlines()[-1])["dead_letters"] > 0
            assert result.code == is_partial, result
        if (result.code not in (0, NOT_FOUND) and not is_partial) or "no table" in result.err:
            raise _error_of(result)(f"kvorum {words} {arguments}: {result.err}")
        return [json.loads(line) for line in result.out.splitlines()], result.code == 0

    def _on_key(self, command, place, *arguments, **options):
        where = {"table": place.table, "sort_key": place.sort_key or None}
        return self.run(command, place.key, *arguments, **where, **options)

    def _write(self, command, place, *arguments, **options):
        documents, is_found = self._on_key(command, place, *arguments, **options)
        return _stored(documents[0]) if is_found else None

    def create_table(self, name, settings):
        return self.run("table create", name, **_table_options(settings))[0][0]

    def set_table(self, name, settings):
        return self.run("table set", name, **_table_options(settings))[0][0]

    def table(self, name):
        return self.run("table show", name)[0][0]

    def drop_table(self, name, table_id):
        self.run("table drop", name, yes=True, id=table_id)

    def table_names(self):
        return [table["name"] for table in self.run("table list")[0][0]]

    def get(self, place, after, **options):
        return _response(self._on_key("get", place, after=after, **options)[0][0])

    def wait(self, place, context, seconds, **options):
        return self.get(place, None, wait=seconds, context=context, **options)

    def put(self, place, data, content_type, replace, **options):
        # Several threads can be preparing a put.
        self._files += 1
        file = self._folder / f"value{self._files}"
        file.write_bytes(data)
        is_blind = replace is False
        options |= {"file": file, "content_type": content_type or None, "blind": is_blind}
        return self._write("put", place, **options)

    def delete(self, place, **options):
        stored = self._write("delete", place, **options)
        if stored is None:
            raise Unsupported  # The command writes no tombstone for a key without a value.
        return stored

    def touch(self, place, **options):
        return self._write("touch", place, **options)

    def add_to_number(self, place, number, **options):
        return self._write("add", place, str(number), **options)

    def add_to_counter(self, place, amount):
        return self._write("add", place, str(amount))

    def change(self, place, written, removed, **options):
        is_map = isinstance(written, dict)
        if removed and (written or "ttl_seconds" in options):
            raise Unsupported
        # `kvorum add` refuses an object, which a client without its model could not put in a set.
        if not is_map and any(isinstance(one, dict) for one in written):
            raise Unsupported
        if removed:
            elements = removed if is_map else map(json.dumps, removed)
            return self._write("delete", place, *elements, **options)
        if is_map:
            elements = [f"{name}={json.dumps(value)}" for name, value in written.items()]
        else:
            elements = map(json.dumps, written)
        return self._write("add", place, *elements, **options)

    def keys(self, table, prefix, sloppy=None, **options):
        if sloppy is not None:
            raise Unsupported
        rows, _ = self.run("keys", table=table, prefix=prefix, **options)
        return [bytes_of(row["key"]) for row in rows]

    def range(self, table, key, **options):
        rows, _ = self.run("range", key, table=table, **options)
        places = [Place(table, key, row.get("sort_key", "")) for row in rows]
        return [(place.sort_key, self.get(place, None, r=options.get("r"))) for place in places]

    def changes(self, table, codec, name, **options):
        # A command has ended when it returns, so its caller cannot write while it runs.
        if not name or options.keys() & {"skip_existing", "lease_seconds"}:
            raise Unsupported
        return Changes(
            Change(
                bytes_of(row["key"]).decode(),
                bytes_of(row["sort_key"]).decode(),
                row["value"] and codec.decode(bytes_of(row["value"])),
                row["deleted"],
            )
            for row in self.run("watch", table=table, name=name, **options)[0]
        )

    follow = changes

    def consumers(self, table):
        return [SimpleNamespace(**one) for one in self.run("consumer list", table=table)[0][0]]

    def drop_consumer(self, table, name):
        self.run("consumer drop", name, table=table, yes=True)


class _Triggers:
    """The counterpart of the module ``kvorum.triggers``."""

    def __init__(self, commands):
        self._commands = commands

    def run_trigger(self, table, name, function, filters=(), **options):
        handler = table.name.replace("-", "_")
        setattr(HANDLERS, handler, function)
        options["call"] = f"{__name__}:HANDLERS.{handler}"
        options["filters"] = [one if isinstance(one, str) else json.dumps(one) for one in filters]
        if "retry_for_seconds" in options:
            options["retry_for_seconds"] = f"{options['retry_for_seconds']}s"
        options["values"] = {kvorum.JSON: "json", kvorum.TEXT: "text"}[table.codec]
        # The option has two spellings.
        if table.name.startswith("atomic") and options.pop("skip_existing", False):
            options["starting_position"] = "LATEST"
        try:
            documents, _ = self._commands.run("trigger", name, table=table.name, **options)
        finally:
            delattr(HANDLERS, handler)
        return SimpleNamespace(**documents[-1])

    def drop_trigger(self, client, table, name):
        self._commands.drop_consumer(table, name)

    def DeadLetters(self, client, table, name):
        return _DeadLetters(self._commands, table, name)


class _DeadLetters:
    def __init__(self, commands, table, name):
        self._commands, self._trigger = commands, {"table": table, "name": name}

    def _run(self, action, ids=None, **options):
        return self._commands.run(f"dead-letters {action}", id=ids, **self._trigger, **options)[0]

    def all(self):
        return [
            SimpleNamespace(id=one["id"], event=SimpleNamespace(key=bytes_of(one["key"])))
            for one in self._run("list")
        ]

    # Without ``--id``, a command selects all letters, so it cannot express an empty selection.

    def retry(self, ids=None, force=False):
        return 0 if ids == [] else self._run("retry", ids, force=force)[0]["queued"]

    def discard(self, ids=None):
        return 0 if ids == [] else self._run("discard", ids, yes=True)[0]["discarded"]
