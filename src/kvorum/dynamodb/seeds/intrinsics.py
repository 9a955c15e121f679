"""Evaluates CloudFormation's intrinsic functions, such as ``Ref`` and ``Fn::Sub``.

Values are evaluated on demand, so a reference is an error only if a table depends on it.
"""

import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from kvorum.dynamodb.seeds.documents import Document, Expansion, Unresolved, text_of, weight_of

_PLACEHOLDER: Final = re.compile(r"\$\{([^}]*)\}")


class Parameters:
    """Remembers which names the templates know, so that a misspelled one can be reported."""

    def __init__(self, given: Mapping[str, str]) -> None:
        self._given = given
        self.known: set[str] = set()  # The names that a template has declared or looked up.

    def get(self, name: str, default: object = None) -> object:
        self.known.add(name)
        return self._given.get(name, default)

    def warnings(self) -> list[str]:
        """Return a warning for each given name that no template knows."""
        names = ", ".join(sorted(self.known))
        valid = f"The valid names are {names}" if names else "The loaded files have no parameters"
        return [
            f"ignoring the parameter {name}, because no template declares it and no table depends "
            f"on it. {valid}"
            for name in self._given
            if name not in self.known
        ]


class Template:
    """A template with values for its parameters. ``AWS::NoValue`` evaluates to None."""

    def __init__(
        self,
        document: Document,
        parameters: Parameters,
        expand: Callable[[Any], Any] = lambda value: value,
    ) -> None:
        """``expand`` replaces the variables of a framework that generates the template."""
        self._document = document
        self._parameters = parameters
        self.expand = expand
        self._expansion = Expansion()
        if isinstance(declared := document.get("Parameters"), dict):
            parameters.known.update(map(str, declared))

    def section(self, name: str) -> Document:
        return dict(self.expand(self._document.get(name)) or {})

    def shallow(self, value: Any) -> Any:
        """Evaluate a value, but not the members of the resulting list or map."""
        value = self.expand(value)
        if isinstance(value, dict) and len(value) == 1:
            ((name, argument),) = value.items()
            if name in ("Ref", "Condition") or name.startswith("Fn::"):
                value = self._call(name, self.expand(argument))
        self._expansion.add(weight_of(value))
        if isinstance(value, str) and "{{resolve:" in value:
            raise Unresolved(value)
        return value

    def deep(self, value: Any) -> Any:
        """Evaluate a value with all of its members."""
        value = self.shallow(value)
        if isinstance(value, list):
            return [member for member in map(self.deep, value) if member is not None]
        return self.select(value, *value) if isinstance(value, dict) else value

    def select(self, value: Any, *names: str) -> Document:
        """Evaluate only the named members of a map."""
        members = self.shallow(value) or {}
        evaluated = {name: self.deep(members.get(name)) for name in names}
        return {name: member for name, member in evaluated.items() if member is not None}

    def is_true(self, value: Any) -> bool:
        return self._text(value).lower() in ("true", "yes", "on")

    def _text(self, value: Any) -> str:
        return text_of(self.shallow(value))

    def _call(self, name: str, argument: Any) -> Any:
        match name, argument:
            case "Ref", _:
                return self._parameter(self._text(argument))
            case "Fn::Sub", str():
                return self._substitute(argument, {})
            case "Fn::Sub", [text, variables]:
                return self._substitute(self._text(text), variables)
            case "Fn::Join", [separator, parts]:
                return self._text(separator).join(map(text_of, self.deep(parts)))
            case "Fn::Split", [separator, text]:
                return self._text(text).split(self._text(separator))
            case "Fn::Select", [position, choices]:
                return self.shallow(self.shallow(choices)[int(self._text(position))])
            case "Fn::FindInMap", [_, _, _, *options]:
                return self._find_in_map(argument[:3], options)
            case "Fn::If", [condition, if_true, if_false]:
                return self.shallow(if_true if self.is_true({"Condition": condition}) else if_false)
        return self._test(name, argument)

    def _test(self, name: str, argument: Any) -> bool:
        match name, argument:
            case "Condition", str():
                return self.is_true(self.section("Conditions")[argument])
            case "Fn::Equals", [one, other]:
                return self._text(one) == self._text(other)
            case "Fn::Not", [condition]:
                return not self.is_true(condition)
            case "Fn::And", list():
                return all(map(self.is_true, argument))
            case "Fn::Or", list():
                return any(map(self.is_true, argument))
        raise Unresolved(f"{name} {argument}")

    def _parameter(self, name: str) -> Any:
        if name == "AWS::NoValue":
            return None
        declared = self.select(self.section("Parameters").get(name), "Type", "Default")
        kind = declared.get("Type", "")
        # The default of such a parameter is a name in the Parameter Store, and not the value.
        default = None if kind.startswith("AWS::SSM::Parameter::Value") else declared.get("Default")
        value = self._parameters.get(name, default)
        if value is None:
            raise Unresolved(f"the reference to {name}", name)
        text = text_of(value)
        return [part.strip() for part in text.split(",")] if "List" in kind else text

    def _substitute(self, text: str, variables: Document) -> str:
        def value_of(match: re.Match[str]) -> str:
            name = match[1].strip()
            if name.startswith("!"):
                return f"${{{name[1:]}}}"
            return self._text(variables.get(name, {"Ref": name}))

        return _PLACEHOLDER.sub(value_of, text)

    def _find_in_map(self, path: list[Any], options: list[Document]) -> Any:
        value = self.section("Mappings")
        for key in map(self._text, path):
            if key not in value and options:
                return self.shallow(options[0]["DefaultValue"])
            value = self.shallow(value[key])
        return value
