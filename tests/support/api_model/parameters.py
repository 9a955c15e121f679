"""The parameters of the Python calls, the HTTP routes and the data commands, as the code has them.

A ``Watcher`` notes which parameters the steps pass with a value other than the default. It can also
drop one parameter on its way to the product. The model must then report a wrong result, or else it
does not judge that parameter. A parameter is named like ``Table.add(at_most)``.
"""

import inspect
import re
import sys
from collections import abc, defaultdict
from fnmatch import fnmatchcase
from functools import wraps
from pathlib import Path
from typing import get_args

import kvorum
from kvorum import triggers
from kvorum.api.rest import request_schemas, routes
from kvorum.base.config import NodeConfig
from kvorum.cli import main
from kvorum.cli.framework import parser, registry
from tests.support.api_model.interfaces.http import Http

CLASSES = (
    "Client", "Table", "ElementTable", "Set", "Map", "Counter", "Lock", "ChangeFeed", "Follower",
)  # fmt: skip
# The special methods that are calls of their own, and not other spellings of a method.
OPERATORS = ("__getitem__", "__setitem__", "__delitem__", "__contains__", "__len__", "__int__")
DATA_PANELS = ("Read and write data", "React to changes")
FOLDER = str(Path(__file__).parent)


def methods_of(kind):
    """Yield the public methods of a class, without those that ``collections.abc`` derives."""
    for name in dir(kind):
        method = inspect.getattr_static(kind, name)
        is_public = not name.startswith("_") or name in OPERATORS
        if is_public and inspect.isfunction(method) and method.__module__ != abc.__name__:
            yield name, method


class Watcher:
    def __init__(self):
        # The names of all calls and parameters, and of the parameters that can be omitted.
        self.names, self.optional = set(), set()
        self.passed = set()
        self.dropped = None

    def _declare(self, call, parameter, is_optional):
        self.names |= {call, f"{call}({parameter})"}
        if is_optional:
            self.optional.add(f"{call}({parameter})")

    def _keeps(self, call, parameter):
        """Note that a parameter was passed, and return whether it is to reach the product."""
        self.passed.add(f"{call}({parameter})")
        return f"{call}({parameter})" != self.dropped

    def explained_by(self, reasons):
        """Return the names that the reasons' patterns match. A call includes its parameters."""
        explained = set()
        for pattern in (one.strip() for text in reasons.values() for one in text.split(",")):
            matches = {
                name
                for name in self.names
                if fnmatchcase(name, pattern) or fnmatchcase(name, f"{pattern}(*)")
            }
            assert matches, f"{pattern} has a reason, but does not exist"
            explained |= matches
        return explained

    def check_passed(self, reasons, runs):
        """Run all tours, and check that each name is passed or has one of the reasons.

        ``runs`` has a function for each tour, which returns its failures. The result lists the
        tours that pass each name.
        """
        tours_of = defaultdict(list)
        for tour, run in runs.items():
            self.passed = set()
            failures = run()
            assert not failures, "\n".join([f"the tour {tour} has failed:", *failures])
            for name in self.passed:
                tours_of[name].append(tour)
        explained = self.explained_by(reasons)
        missing = sorted(self.names - tours_of.keys() - explained)
        assert not missing, f"pass these in a step, or state a reason: {', '.join(missing)}"
        needless = sorted(explained & tours_of.keys())
        assert not needless, f"these are passed, so they need no reason: {', '.join(needless)}"
        return tours_of

    def check_judged(self, reasons, runs, tours_of):
        """Drop each optional parameter in turn, and check that one of its tours then fails."""
        unnoticed, has_noticed = [], defaultdict(set)
        for name in sorted((self.optional & tours_of.keys()) - self.explained_by(reasons)):
            self.dropped = name
            # The tours that have noticed the parameter in another call are the most promising.
            promising = has_noticed[name.partition("(")[2]]
            tours = sorted(tours_of[name], key=lambda tour: tour not in promising)
            if tour := next((tour for tour in tours if runs[tour]()), None):
                promising.add(tour)
            else:
                unnoticed.append(name)
        self.dropped = None
        assert not unnoticed, f"no step notices if these are ignored: {', '.join(unnoticed)}"


class PythonWatcher(Watcher):
    """Reads the signatures of the blocking client, and of ``kvorum.triggers``."""

    def __init__(self, monkeypatch):
        super().__init__()
        for kind in (*(getattr(kvorum, name) for name in CLASSES), triggers.DeadLetters):
            for name, method in list(methods_of(kind)):
                watched = self._watch(f"{kind.__name__}.{name}", method, name in OPERATORS)
                monkeypatch.setattr(kind, name, watched, raising=False)
        steps = [one for name, one in sys.modules.items() if name.startswith(f"{__package__}.")]
        for name in triggers.__all__:
            if inspect.isfunction(function := getattr(triggers, name)):
                watched = self._watch(name, function, False)
                for module in (triggers, *steps):
                    if getattr(module, name, None) is function:
                        monkeypatch.setattr(module, name, watched)

    def _watch(self, call, function, is_operator):
        signature = inspect.signature(function)
        self.names.add(call)
        # The names of the parameters that stand for a dict of declared options.
        unpacked = set()
        for name, parameter in signature.parameters.items():
            is_optional, hint = parameter.default is not parameter.empty, str(parameter.annotation)
            if "Unpack[" in hint:
                unpacked.add(name)
                for option in _unpacked_type(function, parameter).__annotations__:
                    self._declare(call, option, True)
            elif (
                name != "self"
                and "NoSuchArgument" not in hint
                and not (is_operator and is_optional)
            ):
                self._declare(call, name, is_optional)

        @wraps(function)
        def watched(*arguments, **options):
            # The calls that the client makes on its own behalf do not count.
            if not sys._getframe(1).f_code.co_filename.startswith(FOLDER):
                return function(*arguments, **options)
            self.passed.add(call)
            bound = signature.bind(*arguments, **options)
            for name, value in list(bound.arguments.items()):
                default = signature.parameters[name].default
                if name in unpacked:
                    kept = {key: one for key, one in value.items() if self._keeps(call, key)}
                    bound.arguments[name] = kept
                elif not _is_default(value, default) and not self._keeps(call, name):
                    bound.arguments[name] = default
            return function(*bound.args, **bound.kwargs)

        return watched


def _unpacked_type(function, parameter):
    if isinstance(parameter.annotation, str):
        return function.__globals__[re.search(r"\[(\w+)\]", parameter.annotation)[1]]
    return get_args(parameter.annotation)[0]


def _is_default(value, default):
    if default is inspect.Parameter.empty or default is parser.REQUIRED:
        return False
    is_empty = isinstance(value, str | bytes | list | tuple | dict) and not value
    return value == default or (is_empty and default is not None and not default)


class CommandWatcher(Watcher):
    """Reads the command registry. A parameter is named by its first spelling."""

    def __init__(self, monkeypatch):
        super().__init__()
        first_words = {
            "undo",
            *(name for panel in DATA_PANELS for name in registry.COMMANDS[panel]),
        }
        self._calls = {
            entry.load(): f"kvorum {name}"
            for name, entry in registry.NAMES.items()
            if isinstance(entry, registry.Command) and name.split()[0] in first_words
        }
        for command, call in self._calls.items():
            for one in parser.parameters_of(command):
                self._declare(call, _spelling(one), one.default is not parser.REQUIRED)
        monkeypatch.setattr(main, "parse", self._parse)

    def _parse(self, command, words):
        values, groups = parser.parse(command, words), parser.groups_of(command)
        self.passed.add(call := self._calls[command])
        for name in groups:
            group = values.pop(name)
            values |= group if isinstance(group, dict) else group._asdict()
        for one in parser.parameters_of(command):
            is_given = not _is_default(values[one.name], one.default)
            if is_given and not self._keeps(call, _spelling(one)):
                values[one.name] = one.default
        for name, group in groups.items():
            values[name] = group(**{field: values.pop(field) for field in group.__annotations__})
        return values


def _spelling(parameter):
    return next(iter(parameter.options), parameter.placeholder)


class HttpWatcher(Watcher):
    """Reads the OpenAPI document. A call is named by its operation id, or like ``batch put``."""

    def __init__(self, monkeypatch):
        super().__init__()
        document = routes.openapi(NodeConfig())
        schemas = document["components"]["schemas"]
        # For each operation: its method, a pattern of its path, its name and its path parameters.
        self._routes = []
        for path, entry in document["paths"].items():
            in_path = [one["name"] for one in entry.get("parameters", ())]
            for method in entry.keys() - {"parameters"}:
                call = entry[method]["operationId"].removesuffix("_sorted")
                self._routes.append(
                    (method.upper(), re.sub(r"{\w+}", "[^/]+", path), call, in_path)
                )
                self._declare_operation(call, in_path, entry[method], schemas)
        for op, disallowed in request_schemas.DISALLOWED_FIELDS.items():
            operation = schemas["Operation"]
            for name in operation["properties"].keys() - dict(disallowed).keys() - {"op"}:
                self._declare(f"batch {op}", name, name not in operation["required"])
        exchange = Http.exchange
        monkeypatch.setattr(
            Http, "exchange", lambda http, *request: exchange(http, *self._request(*request))
        )

    def _declare_operation(self, call, in_path, operation, schemas):
        self.names.add(call)
        for name in in_path:
            self._declare(call, name, False)
        for parameter in operation.get("parameters", ()):
            self._declare(call, parameter["name"], True)
        body = operation.get("requestBody", {}).get("content", {}).get("application/json")
        if body:
            schema = schemas[body["schema"]["$ref"].rpartition("/")[2]]
            for name in schema["properties"]:
                self._declare(call, name, name not in schema.get("required", ()))

    def _request(self, method, path, query, headers, body):
        call, in_path = next(
            (call, in_path)
            for verb, pattern, call, in_path in self._routes
            if verb == method and re.fullmatch(pattern, path)
        )
        self.passed |= {call, *(f"{call}({name})" for name in in_path)}
        if isinstance(body, dict):
            body = self._kept(call, body)
        if call == "batch":
            body = {"requests": [self._kept(f"batch {one['op']}", one) for one in body["requests"]]}
        return method, path, self._kept(call, query), self._kept(call, headers), body

    def _kept(self, call, fields):
        self.passed.add(call)
        return {
            name: value
            for name, value in fields.items()
            if value in ("", [], {})
            or (value is False and name not in ("sloppy", "replace"))
            or self._keeps(call, name)
        }
