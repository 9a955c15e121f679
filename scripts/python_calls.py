"""Generates the list of Python calls from the signatures and docstrings of the exported names."""

import builtins
import inspect
import re
from collections.abc import Callable
from typing import Any, Final

import kvorum
from kvorum import triggers
from kvorum.client.arguments import NoSuchArgument

HEAD: Final = """\
# Python calls

This page lists the calls, results and errors of the [Python client](python.md). `help()` on a name
explains all its arguments. The asyncio client has the same calls as coroutines, in classes whose
names begin with `Async`.
"""

# The classes whose objects make requests, with the variable that stands for such an object.
VARIABLES: Final = {
    kvorum.Client: "client",
    kvorum.Table: "table",
    kvorum.ElementTable: "carts",
    kvorum.Set: "tags",
    kvorum.Map: "cart",
    kvorum.Counter: "counter",
    kvorum.Lock: "lock",
    kvorum.ChangeFeed: "feed",
    kvorum.Follower: "follower",
}
# These docstrings are shown in full, because they explain arguments that other calls share, or warn
# of a loss of data. Of the others, the page has the first paragraph.
IN_FULL: Final = (
    "table.get", "table.put", "client.change_member", "client.clear_rollback",
    "client.recover_topology",
)  # fmt: skip
# The results whose attributes are explained. Those of the other classes are only named.
EXPLAINED: Final = (kvorum.Found, kvorum.Stored, kvorum.Change, kvorum.LatestChange)
# Methods that kvorum needs itself, or that Python's own sets and dicts have too. Every name on the
# page is promised to users (``tests/compatibility/documented.py``).
OMITTED: Final = {
    kvorum.Set: {"place", "isdisjoint", "pop", "remove"},
    kvorum.Map: {"place", "get", "items", "keys", "pop", "popitem", "setdefault", "values"},
    kvorum.Counter: {"place"},
    kvorum.Codec: {"encoded"},
    kvorum.Found: {"resolution"},
    triggers.DeadLetters: {
        "add", "check_known", "dequeue", "queued", "register", "remove", "select", "set_streak",
        "streak",
    },
}  # fmt: skip


def page() -> str:
    """Return the page, without the notice that it is generated."""
    parts = [HEAD, "## Connecting\n"]
    parts.append("".join(_call(call.__name__, call) for call in (kvorum.connect, kvorum.aconnect)))
    for kind, variable in VARIABLES.items():
        name = kind.__name__
        introduction = f"`{name}`, `Async{name}`: {_summary(kind)}\n"
        parts += [f"## {name}\n", introduction, _members(kind, f"{variable}.")]
    exported = [getattr(kvorum, name) for name in kvorum.__all__ if not name.startswith("Async")]
    classes = [one for one in exported if inspect.isclass(one) and one not in VARIABLES]
    errors = [kind for kind in classes if issubclass(kind, Exception)]
    parts += ["## Results and arguments\n", *(_type(one) for one in classes if one not in errors)]
    parts += ["## Errors\n", "Each error's base class is in parentheses.\n"]
    parts.append("".join(map(_error, sorted(errors, key=lambda kind: len(kind.__mro__)))))
    parts += ["## Triggers\n", "`kvorum.triggers` works with the blocking client.\n"]
    exported = [getattr(triggers, name) for name in triggers.__all__]
    parts.append("".join(_call(one.__name__, one) for one in exported if inspect.isfunction(one)))
    parts += [_type(one) for one in exported if inspect.isclass(one)]
    return "\n".join(parts)


def _call(name: str, function: Callable[..., Any]) -> str:
    text = _docstring(function).replace("\n", "\n    ") if name in IN_FULL else _summary(function)
    text = re.sub(r" +$", "", text, flags=re.MULTILINE)
    return f"- `{name}({_parameters(function)})`: {text}\n"


def _parameters(function: Callable[..., Any]) -> str:
    """Return the parameters. An optional one has ``=``, and its default unless that is empty."""
    shown = []
    for parameter in inspect.signature(function).parameters.values():
        default = parameter.default
        # Parameters of this type exist only to explain a mistaken argument.
        if parameter.name == "self" or parameter.annotation in (NoSuchArgument, "NoSuchArgument"):
            continue
        if parameter.kind is parameter.KEYWORD_ONLY and not any(one[0] == "*" for one in shown):
            shown.append("*")
        if default is parameter.empty:
            shown.append(str(parameter.replace(annotation=parameter.empty)))
        else:
            is_shown = type(default) in (bool, int, float, str) and default != ""
            shown.append(f"{parameter.name}={repr(default) if is_shown else ''}")
    return ", ".join(shown)


def _members(kind: type, prefix: str = "") -> str:
    lines = []
    for name, member in inspect.getmembers(kind):
        if name.startswith("_") or name in OMITTED.get(kind, ()):
            continue
        if isinstance(member, property):
            if prefix or f"`{name}`" not in _attributes(kind):
                lines.append(f"- `{prefix}{name}`: {_summary(member)}\n")
        elif inspect.isfunction(member):
            lines.append(_call(prefix + name, member))
    return "".join(lines)


def _attributes(kind: type) -> str:
    """Return the names that begin the items of the list in a class's docstring."""
    return ", ".join(re.findall(r"^- (`[^:]*):", _docstring(kind), re.MULTILINE))


def _type(kind: type) -> str:
    """Return a class's summary, the list of attributes in its docstring, and its other members."""
    summary, members = _summary(kind), _members(kind)
    if kind in EXPLAINED:
        items = re.findall(r"^- .*\n(?:  .*\n)*", _docstring(kind) + "\n", re.MULTILINE)
        members = "".join(items) + members
    elif names := _attributes(kind):
        summary += f" Attributes: {names}."
    return f"**`{kind.__name__}`**: {summary}\n" + (f"\n{members}" if members else "")


def _error(kind: type) -> str:
    text = " ".join(_docstring(kind).split())
    known = {*kvorum.__all__, *vars(builtins)}
    base = next(base.__name__ for base in kind.__mro__[1:] if base.__name__ in known)
    return f"- `{kind.__name__}` ({base}): {text}\n"


def _summary(documented: object) -> str:
    return " ".join(_docstring(documented).partition("\n\n")[0].split())


def _docstring(documented: object) -> str:
    text = inspect.getdoc(documented)
    assert text, f"{documented} needs a docstring"
    return text.replace("``", "`")
