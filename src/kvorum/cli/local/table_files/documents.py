"""Parses JSON and YAML files, and describes the tables that they define."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec
import yaml

from kvorum.cli.framework.error_handling import using
from kvorum.cli.importer.readers import lines_of

Document = dict[str, Any]
_TAG: Final = "tag:yaml.org,2002:"


class Seed(NamedTuple):
    """One table to create, and its items."""

    file: Path
    definition: Document  # The input of CreateTable.
    time_to_live: Document  # Empty if the file sets no time to live.
    items: Sequence[Path] = ()
    inline_items: Sequence[Document] = ()  # The items that ``file`` itself contains.


class Unresolved(ValueError):
    """A table depends on a value that is known only in a deployment."""

    def __init__(self, reference: str, parameter: str = "") -> None:
        advice = f"Pass --parameter {parameter}=VALUE" if parameter else "Replace it with its value"
        super().__init__(f"{reference} has no value outside a deployment. {advice}")


class _TemplateLoader(yaml.SafeLoader):
    """Reads CloudFormation's short forms such as ``!Ref``, and keeps scalars as text.

    YAML would otherwise turn an attribute named ``no`` into a boolean, and ``007`` into a number.
    """

    def construct_function(self, name: str, node: yaml.Node) -> Document:
        argument = node.value
        if isinstance(node, yaml.SequenceNode):
            argument = self.construct_sequence(node, deep=True)
        elif isinstance(node, yaml.MappingNode):
            argument = self.construct_mapping(node, deep=True)
        return {name if name in ("Ref", "Condition") else f"Fn::{name}": argument}


_TemplateLoader.add_multi_constructor("!", _TemplateLoader.construct_function)
for _kind in ("bool", "int", "float", "timestamp", "value"):
    _TemplateLoader.add_constructor(_TAG + _kind, lambda _, node: node.value)


def read_text(file: Path) -> str:
    with using(file), file.open("rb") as stream:
        return "".join(lines_of(stream, ""))


def read_document(file: Path) -> Any:
    """Return the contents of a JSON or YAML file. Raises ``ValueError`` if they are malformed."""
    text = read_text(file)
    try:
        if file.suffix not in (".yaml", ".yml") and text.lstrip().startswith("{"):
            return msgspec.json.decode(text)
        return yaml.load(text, _TemplateLoader)
    except (msgspec.DecodeError, yaml.YAMLError) as error:
        cause = " ".join(str(error).replace('"<unicode string>"', file.name).split())
        raise ValueError(f"invalid syntax: {cause}") from None


def text_of(value: object) -> str:
    """Return a scalar as a template would write it."""
    if not isinstance(value, str | int | float):
        raise ValueError(f"expected a text, but found {value!r}")
    return str(value).lower() if isinstance(value, bool) else str(value)
