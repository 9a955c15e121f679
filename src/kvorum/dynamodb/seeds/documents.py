"""Parses JSON and YAML files, and describes the tables that they define."""

from collections.abc import Sequence
from io import StringIO
from itertools import chain
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec
import yaml

from kvorum.base.file_errors import using
from kvorum.base.overrides import override
from kvorum.errors import CommandFailed
from kvorum.importer.readers import lines_of

Document = dict[str, Any]
_TAG: Final = "tag:yaml.org,2002:"
FILE_CHARACTERS_MAX: Final = 512 << 20  # A NoSQL Workbench model includes its items.
# How many values a file's aliases, or the evaluation of its tables, may produce.
EXPANDED_VALUES_MAX: Final = 1_000_000
CHARACTERS_PER_VALUE: Final = 64  # A long text counts as several values.

# The members that define a vector index, in CreateTable, in DescribeTable and in a template.
VECTOR_MEMBERS = (
    "IndexName", "VectorAttribute", "SearchSchema", "Projection", "Dimensions", "DistanceFunction",
)  # fmt: skip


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


class Expansion:
    """Counts produced values. Aliases or variables that repeat each other grow exponentially."""

    def __init__(self) -> None:
        self._values = 0

    def add(self, values: int) -> None:
        self._values += values
        if self._values > EXPANDED_VALUES_MAX:
            raise ValueError(
                f"the aliases or variables expand to more than {EXPANDED_VALUES_MAX:,} values, "
                "which is the limit. Check whether they repeat each other"
            )


def weight_of(value: object) -> int:
    """Return as how many values something counts, without its members."""
    return 1 + (len(value) // CHARACTERS_PER_VALUE if isinstance(value, str) else 0)


def _expanded_size(node: yaml.Node, sizes: dict[yaml.Node, int], expansion: Expansion) -> int:
    """Return the number of values in a node, and count those that an alias repeats."""
    if node in sizes:
        expansion.add(sizes[node])
        return sizes[node]
    sizes[node] = weight_of(node.value)  # This also ends the recursion if a node contains itself.
    if not isinstance(node, yaml.ScalarNode):
        members = chain(*node.value) if isinstance(node, yaml.MappingNode) else node.value
        sizes[node] += sum([_expanded_size(member, sizes, expansion) for member in members])
    return sizes[node]


class _TemplateLoader(yaml.SafeLoader):
    """Reads CloudFormation's short forms such as ``!Ref``, and keeps scalars as text.

    YAML would otherwise turn an attribute named ``no`` into a boolean, and ``007`` into a number.
    """

    @override
    def construct_document(self, node: yaml.Node) -> Any:
        _expanded_size(node, {}, Expansion())
        return super().construct_document(node)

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
    """Return a text file, which may be compressed. Raises ``CommandFailed`` if it is too large."""
    too_large = CommandFailed(f"the file exceeds the limit of {FILE_CHARACTERS_MAX >> 20} MiB")
    text = StringIO(newline="")
    with using(file), file.open("rb") as stream:
        if file.stat().st_size > FILE_CHARACTERS_MAX:
            raise too_large
        for line in lines_of(stream, "", FILE_CHARACTERS_MAX):
            text.write(line)
            if text.tell() > FILE_CHARACTERS_MAX:
                raise too_large
    return text.getvalue()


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
