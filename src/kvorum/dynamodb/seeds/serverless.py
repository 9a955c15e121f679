"""Reads the template in a ``serverless.yml``, with variables such as ``${opt:stage, 'dev'}``."""

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from kvorum.dynamodb.seeds.documents import (
    Document,
    Expansion,
    Unresolved,
    read_document,
    text_of,
    weight_of,
)
from kvorum.dynamodb.seeds.intrinsics import Parameters, Template

# CloudFormation's own placeholders, such as ${Stage} and ${AWS::Region}, do not match.
_START: Final = re.compile(r"\$\{\s*[a-z]\w*[:(]")
_FILE: Final = re.compile(r"""file\(\s*['"]?(.*?)['"]?\s*\)(?::(.*))?""")
_LITERAL: Final = re.compile(r"""'(.*)'|"(.*)"|(true|false|-?[0-9.]+)""")
PROVIDER_DEFAULTS: Final = {"stage": "dev", "region": "us-east-1"}


class Service:
    """A configuration of the Serverless Framework. Its methods raise ``ValueError``."""

    def __init__(self, file: Path, document: Document, parameters: Parameters) -> None:
        self._folder = file.parent
        self._document = document
        self._parameters = parameters
        self._expansion = Expansion()
        self.included: dict[Path, Any] = {}  # The files that variables have referred to.

    def template(self) -> Template:
        """Return the section ``resources``, which may be a list of parts."""
        resources = self._expand(self._document.get("resources"))
        merged: dict[str, Document] = {}
        for part in resources if isinstance(resources, list) else [resources]:
            for section in ("Resources", "Parameters", "Conditions", "Mappings"):
                merged.setdefault(section, {}).update(self._follow(part, section) or {})
        return Template(merged, self._parameters, self._expand)

    def _expand(self, value: Any) -> Any:
        self._expansion.add(weight_of(value))
        if not isinstance(value, str) or not (match := _START.search(value)):
            return value
        alternatives, end = _split_variable(value, match.start())
        result = self._first_defined(alternatives)
        if match.start() == 0 and end == len(value):
            return result
        return value[: match.start()] + text_of(result) + text_of(self._expand(value[end:]))

    def _first_defined(self, alternatives: list[str]) -> Any:
        for alternative in alternatives[:-1]:
            with suppress(Unresolved):  # The next alternative is this one's fallback.
                return self._value_of(alternative)
        return self._value_of(alternatives[-1])

    def _value_of(self, alternative: str) -> Any:
        if alternative.startswith("${"):
            return self._expand(alternative)
        reference = self._expand(alternative)
        if literal := _LITERAL.fullmatch(reference):
            return "".join(literal.groups(""))
        if reference == "null":
            return None
        if file := _FILE.fullmatch(reference):
            value, name = self._follow(self._include(file[1]), file[2] or ""), ""
        else:
            source, _, name = map(str.strip, reference.partition(":"))
            value = self._parameters.get(name) or self._look_up(source, name)
        if value is None:
            raise Unresolved(f"${{{reference}}}", name)
        return value

    def _look_up(self, source: str, name: str) -> Any:
        match source, name:
            case ("sls", "stage") | ("aws", "region"):
                return self._look_up("self", f"provider.{name}")
            case "self", "provider.stage" | "provider.region":
                default = PROVIDER_DEFAULTS[name.removeprefix("provider.")]
                return self._follow(self._document, name) or default
            case "self", "service" | "service.name":
                service = self._follow(self._document, "service")
                return self._follow(service, "name") or service
            case "self", _:
                return self._follow(self._document, name)
            case "env", _:
                return os.environ.get(name)
            case "param", _:
                return self._stage_parameter(name)
        return None

    def _stage_parameter(self, name: str) -> Any:
        for stage in (self._value_of("sls:stage"), "default"):
            for path in (f"stages.{stage}.params.{name}", f"params.{stage}.{name}"):
                if (value := self._follow(self._document, path)) is not None:
                    return value
        return None

    def _include(self, name: str) -> Any:
        file = self._folder / name
        if not file.is_file():
            return None
        if file.suffix not in (".json", ".yaml", ".yml"):
            raise ValueError(
                f"{name} is neither JSON nor YAML. Load the output of `serverless print` instead"
            )
        if (path := file.resolve()) not in self.included:
            self.included[path] = read_document(file)
        return self.included[path]

    def _follow(self, value: Any, path: str) -> Any:
        """Return the member at a dotted path, or None if there is none."""
        value = self._expand(value)
        for name in filter(None, path.strip().split(".")):
            if isinstance(value, list):
                value = {str(position): member for position, member in enumerate(value)}
            value = self._expand(value.get(name)) if isinstance(value, dict) else None
        return value


def _split_variable(text: str, start: int) -> tuple[list[str], int]:
    """Return the comma-separated alternatives of the variable at ``start``, and where it ends."""
    alternatives, depth, quote, begin = [], 0, "", start + len("${")
    for at, character in enumerate(text[begin:], begin):
        if quote:
            quote = "" if character == quote else quote
        elif character in "'\"":
            quote = character
        elif character in ",}" and not depth:
            alternatives.append(text[begin:at].strip())
            begin = at + 1
            if character == "}":
                return alternatives, begin
        else:
            depth += (character in "{(") - (character in "})")
    raise ValueError(f"the variable in {text!r} has no closing brace")
