"""Lists the public interface of a release, so that later versions can be checked against it.

Each function, command, setting, route and metric has a list of short "promises" that users may rely
on. For example, ``ttl_seconds=`` means that this argument is accepted, ``ttl_seconds=None`` states
its default, ``.context`` is a readable attribute, and ``needs key`` marks a required argument.
``broken_promises`` compares two such lists. ``documented.py`` selects the part that is stored.
"""

import ast
import contextlib
import importlib
import inspect
import json
import os
import pkgutil
import socket
import subprocess
import sys
import tempfile
import textwrap
import types
import typing
import urllib.request
from collections.abc import Iterator
from typing import Any

NEEDS = "needs "
Promises = dict[str, list[str]]  # The promises of each function, command, setting, route or metric.
Interface = dict[str, Promises]  # Grouped by kind, such as "python" or "commands".


def broken_promises(then: Interface, now: Interface) -> list[str]:
    """Describe everything that ``now`` has removed or newly requires, compared with ``then``."""
    broken = []
    for kind, offered in then.items():
        for name, promises in offered.items():
            if name.endswith(" answers") and not promises:
                continue  # A result type without documented attributes.
            if name not in now.get(kind, {}):
                broken.append(f"{kind}: {name} is gone")
                continue
            today = now[kind][name]
            broken += [
                f"{kind}: {name} has lost: {promise}"
                for promise in promises
                if not _is_kept(promise, today) and not promise.startswith(NEEDS)
            ]
            broken += [
                f"{kind}: {name} {demand}, which was not needed"
                for demand in today
                if demand not in promises and demand.startswith(NEEDS)
            ]
    return broken


def _is_kept(promise: str, today: list[str]) -> bool:
    """Return whether a promise still holds. An option that takes any text keeps all old choices."""
    option, _, word = promise.partition(" ")
    takes_any = option in today and not any(current.startswith(f"{option} ") for current in today)
    return promise in today or (option.startswith("--") and bool(word) and takes_any)


# The Python API.


def python_interface() -> Promises:
    """List the public names of ``kvorum``: arguments, attributes of results and of exceptions."""
    import kvorum

    promises: Promises = {}
    for name in kvorum.__all__:
        public = getattr(kvorum, name)
        if not inspect.isclass(public):
            promises[name] = arguments_of(public) if callable(public) else []
        elif issubclass(public, Exception):
            bases = [base.__name__ for base in public.__mro__[1:] if is_ours(base)]
            promises[name] = [*(f"is {base}" for base in bases), *attributes_of(public)]
        elif callable(getattr(public, "table", None)):
            promises |= methods_of(name, public)
            table = hints_of(public.table)["return"]
            promises |= methods_of(f"{name}.table()", class_of(table))
        else:
            promises[name] = attributes_of(public)
    return promises


def methods_of(name: str, public: type) -> Promises:
    """List the methods of a client or table class, and the attributes of their results."""
    import kvorum

    promises: Promises = {
        name: [
            dotted_name
            for dotted_name in attributes_of(public)
            if not callable(getattr(public, dotted_name[1:], 0))
        ]
    }
    for attribute, member in inspect.getmembers(public):
        if attribute.startswith("_") and attribute not in ("__enter__", "__aenter__"):
            continue
        function = member.fget if isinstance(member, property) else member
        if not callable(function):
            continue
        if not isinstance(member, property):
            promises[f"{name}.{attribute}()"] = arguments_of(function, bound=True)
        # Result types that kvorum exports are listed under their own names.
        result_type = class_of(hints_of(function).get("return"))
        if (
            is_ours(result_type)
            and not hasattr(kvorum, result_type.__name__)
            and attribute != "table"
        ):
            promises[f"{name}.{attribute} answers"] = [*paths_of(result_type)]
    return promises


def arguments_of(function: Any, bound: bool = False) -> list[str]:
    """List how each argument can be passed, its default, and whether it is required."""
    promises = []
    for position, parameter in enumerate(
        [*inspect.signature(function).parameters.values()][bound:], 1
    ):
        if parameter.kind is parameter.VAR_KEYWORD and "Unpack" in str(parameter.annotation):
            (fields,) = typing.get_args(hints_of(function)[parameter.name])
            promises += [f"{name}={default}" for name in hints_of(fields) for default in ("", None)]
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            continue
        if parameter.kind is not parameter.KEYWORD_ONLY:
            promises.append(f"{position}: {parameter.name}")
        if parameter.kind is not parameter.POSITIONAL_ONLY:
            promises.append(f"{parameter.name}=")
        default = repr(parameter.default)
        if " object at 0x" in default:
            # The memory address in the repr is not part of the interface.
            default = type(parameter.default).__name__
        promises.append(
            f"{NEEDS}{parameter.name}"
            if parameter.default is parameter.empty
            else f"{parameter.name}={default}"
        )
    return promises


def attributes_of(public: type) -> list[str]:
    """List the public attributes of a class's instances, however they are declared."""
    builtin = {*dir(Exception), *dir(tuple)}
    names = {*dir(public), *hints_of(public)}
    for base in public.__mro__:
        if is_ours(base) and isinstance(vars(base).get("__init__"), types.FunctionType):
            for node in ast.walk(ast.parse(textwrap.dedent(inspect.getsource(base)))):
                if isinstance(node, ast.Attribute) and ast.unparse(node) == f"self.{node.attr}":
                    names.add(node.attr)
    return [f".{name}" for name in sorted(names - builtin) if not name.startswith("_")]


def paths_of(answer: type, before: str = "") -> Iterator[str]:
    """List the attributes of a result type recursively, as in ``.peers[].member``."""
    hints = hints_of(answer)
    for attribute in attributes_of(answer):
        yield before + attribute
        hint = hints.get(attribute[1:])
        inner = class_of(hint)
        if is_ours(inner) and not issubclass(inner, int):
            many = typing.get_origin(hint) in (list, tuple)
            yield from paths_of(inner, f"{before}{attribute}{'[]' if many else ''}")


def class_of(hint: Any) -> Any:
    """Return the class of a type hint or, for a container, the kvorum class of its elements."""
    arguments = [
        argument for argument in typing.get_args(hint) if argument not in (types.NoneType, ...)
    ]
    if is_ours(typing.get_origin(hint)):
        return typing.get_origin(hint)
    ours = [class_of(argument) for argument in arguments]
    return next(filter(is_ours, ours), None) if arguments else hint


def hints_of(annotated: Any) -> dict[str, Any]:
    """Return type hints, resolving names that are imported only for type checkers."""
    missing: dict[str, Any] = {}
    client = importlib.import_module("kvorum.client")
    for module in pkgutil.walk_packages(client.__path__, "kvorum.client."):
        importlib.import_module(module.name)  # The package imports some modules lazily.
    while True:
        try:
            return typing.get_type_hints(annotated, localns=missing)
        except NameError as error:
            known = [
                typing,
                *(sys.modules[name] for name in sorted(sys.modules) if "kvorum" in name),
            ]
            homes = [module for module in known if hasattr(module, error.name)]
            if error.name in missing or not homes:
                raise
            missing[error.name] = getattr(homes[0], error.name)


def is_ours(found: Any) -> bool:
    return inspect.isclass(found) and found.__module__.partition(".")[0] == "kvorum"


# Commands and settings.


def command_interface() -> Promises:
    """List every command with its options, their choices, and its required arguments."""
    from kvorum.cli.framework.parser import REQUIRED, parameters_of
    from kvorum.cli.framework.registry import NAMES, Command

    commands = {"kvorum": ["--version"]}
    for name, command in NAMES.items():
        promises = commands.setdefault(f"kvorum {name}", [])
        for parameter in parameters_of(command.load()) if isinstance(command, Command) else ():
            if not parameter.hidden:
                words = [*parameter.options] or parameter.placeholder.split("|")
                promises += words + [f"{words[0]} {choice}" for choice in parameter.choices]
                promises += [f"{NEEDS}{words[0]}"] if parameter.default is REQUIRED else []
    return commands


def setting_interface() -> Promises:
    """List the names of the settings."""
    import msgspec

    from kvorum.base.config import NodeConfig

    return {field.name: [] for field in msgspec.structs.fields(NodeConfig)}


# HTTP routes and metrics.


def route_interface(openapi: Any) -> Promises:
    """List the routes of an OpenAPI document with their parameters, bodies and responses."""
    routes: Promises = {}
    for path, operations in openapi["paths"].items():
        for method, operation in operations.items():
            if method == "parameters":
                continue
            promises = []
            for parameter in [*operation.get("parameters", []), *operations.get("parameters", [])]:
                if parameter["in"] != "path":
                    shown = (
                        f"?{parameter['name']}"
                        if parameter["in"] == "query"
                        else f"{parameter['name']}:"
                    )
                    promises += [shown, *([NEEDS + shown] if parameter.get("required") else [])]
            for kind, content in operation.get("requestBody", {}).get("content", {}).items():
                promises.append(f"takes {kind}")
                promises += (f"takes {path}" for path in fields_of(content, openapi))
            for status, response in operation["responses"].items():
                if status < "400":
                    promises.append(status)
                    promises += (f"{status} {name}:" for name in response.get("headers", {}))
                    for kind, content in response.get("content", {}).items():
                        promises.append(f"{status} {kind}")
                        promises += (f"{status} {path}" for path in fields_of(content, openapi))
            routes[f"{method.upper()} {path}"] = promises
    return routes


def fields_of(content: Any, openapi: Any) -> list[str]:
    """List the fields of a JSON body, including nested fields."""
    fields: dict[str, None] = {}

    def walk(schema: Any, before: str, within: tuple[str, ...]) -> None:
        if not isinstance(schema, dict):
            return
        name = schema.get("$ref", "").rpartition("/")[2]
        if name and name not in within:
            walk(openapi["components"]["schemas"][name], before, (*within, name))
        for field, below in schema.get("properties", {}).items():
            fields[f"{before}.{field}"] = None
            walk(below, f"{before}.{field}", within)
        walk(schema.get("items"), f"{before}[]", within)
        walk(schema.get("additionalProperties"), f"{before}.*", within)
        for variant in [
            *schema.get("oneOf", []),
            *schema.get("anyOf", []),
            *schema.get("allOf", []),
        ]:
            walk(variant, before, within)

    walk(content.get("schema"), "", ())
    return [*fields]


def metric_interface() -> Promises:
    """List the metrics with their kinds and labels."""
    from kvorum.api.admin.metrics import catalog

    return {metric.name: [metric.kind, *metric.labels] for metric in catalog.describe()}


def interface(data: str, admin: str) -> Interface:
    """List the whole interface. ``data`` and ``admin`` are a node's HTTP addresses
    (``host:port``).
    """
    return {
        "python": python_interface(),
        "commands": command_interface(),
        "settings": setting_interface(),
        "http": route_interface(_openapi(data)),
        "admin": route_interface(_openapi(admin)),
        "metrics": metric_interface(),
    }


def _openapi(address: str) -> Any:
    with urllib.request.urlopen(f"http://{address}/openapi.json", timeout=20) as response:
        return json.load(response)


def encode(found: Interface) -> str:
    """Encode an interface as JSON with one line per name, so that diffs are readable."""
    kinds = []
    for kind, offered in found.items():
        rows = [
            f"  {json.dumps(name)}: {json.dumps(promises)}" for name, promises in offered.items()
        ]
        kinds.append(f"{json.dumps(kind)}: {{\n" + ",\n".join(rows) + "\n}")
    return "{" + ",\n".join(kinds) + "}\n"


def offered() -> Interface:
    """Start a node with the imported version of kvorum, and list that version's interface."""
    kvorum = [sys.executable, "-m", "kvorum"]
    with contextlib.ExitStack() as bound:
        trials = [bound.enter_context(socket.socket()) for _ in range(3)]
        for trial in trials:
            trial.bind(("127.0.0.1", 0))
        native, data, admin = (f"127.0.0.1:{trial.getsockname()[1]}" for trial in trials)
    with tempfile.TemporaryDirectory() as folder:
        topology = f"{folder}/topology.json"
        subprocess.run(
            [*kvorum, "init", topology, "--node", f"a={native}"],
            check=True,
            stdout=subprocess.DEVNULL,
        )
        serve = ["serve", "--name", "a", "--topology", topology, "--engine", "memory"]
        read, ready_fd = os.pipe()
        node = subprocess.Popen(
            [*kvorum, *serve, "--http", data, "--admin", admin, "--ready-fd", str(ready_fd)],
            pass_fds=(ready_fd,),
            stdout=sys.stderr,
        )
        os.close(ready_fd)
        try:
            with open(read, "rb") as ready:
                assert ready.read(), "the node does not start"
            return interface(data, admin)
        finally:
            node.terminate()
            node.wait()
