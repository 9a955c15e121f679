"""Creates DynamoDB tables from the files in a folder, and imports their items.

``NAME.table.json`` is the input of CreateTable, or the output of CreateTable or DescribeTable. It
may also have a ``TimeToLiveSpecification`` or a ``TimeToLiveDescription``. ``NAME.items`` with any
suffix is a file or folder to import, unless it is a backup copy.

Tables can also come from templates and NoSQL Workbench models (``detection.py``).
"""

import re
from collections.abc import Callable, Mapping
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import msgspec

from kvorum.base.file_errors import using
from kvorum.base.reporting import Reporter
from kvorum.client.sync_client import Client
from kvorum.dynamodb.native_access import run_operation
from kvorum.dynamodb.seeds.detection import may_define_tables, read_templates
from kvorum.dynamodb.seeds.documents import VECTOR_MEMBERS, Document, Seed, read_text
from kvorum.dynamodb.seeds.intrinsics import Parameters
from kvorum.errors import BadRequest, CommandFailed, SettingsInvalid, UnknownTable
from kvorum.importer.run import import_files
from kvorum.model.dynamodb_names import PREFIX

DEFINITION_SUFFIX: Final = ".table.json"
# A table has this tag until all of its items are loaded. If the tag is still present at the next
# start, loading was interrupted and is repeated.
LOADING_TAG: Final = "kvorum:loading"
# Matches the names of copies that editors, merge tools, downloads and file managers leave behind.
_LEFTOVER: Final = re.compile(
    r"""
    ^\#.*\#$ | ~$
    | \.items(?:\..*)?\.(?:bak|backup|old|orig|rej|save|sw[op]|te?mp)(?:\.|\d*$)
    | \.items.*\.(?:jsonl?+|ndjson|csv)(?!(?:\.gz|\.txt|\.\d{1,5})*$)  # x.json.part
    | \.items(?:\..*)?(?:\ (?:-\ )?copy|\ ?\(.*\)|_(?:backup|base|local|remote)_\d+)
    """,
    re.VERBOSE | re.IGNORECASE,
)


def read_seeds(
    path: Path, out: Reporter, parameters: Mapping[str, str] | None = None
) -> list[Seed]:
    """Return the tables that a folder or a file defines. Raises ``SettingsInvalid``."""
    values = Parameters(parameters or {})
    if not path.is_file():
        seeds = _read_folder(path, values, out)
    elif path.name.endswith(DEFINITION_SUFFIX) and not may_define_tables(path):
        seeds = [_read_seed(path, [])]
    elif not (seeds := read_templates([path], values)[path]):
        raise SettingsInvalid(
            f"{path} defines no DynamoDB table. Expected a CloudFormation, SAM or serverless "
            f"template, a NoSQL Workbench model, or a file named NAME{DEFINITION_SUFFIX}"
        )
    names = [seed.definition["TableName"] for seed in seeds]
    for seed, name in zip(seeds, names, strict=True):
        if (first := seeds[names.index(name)]) is not seed:
            raise SettingsInvalid(f"{seed.file}: the table {name} is also defined in {first.file}")
    for warning in values.warnings():
        out.note(warning)
    return seeds


def _read_folder(folder: Path, parameters: Parameters, out: Reporter) -> list[Seed]:
    with using(folder):
        files = sorted(file for file in folder.iterdir() if not file.name.startswith("."))
    for file in [file for file in files if _LEFTOVER.search(file.name)]:
        out.note(f"ignoring {file}, because its name is that of a backup or a temporary file")
        files.remove(file)
    templates = [file for file in files if ".items" not in file.name and may_define_tables(file)]
    seeds = [
        _read_seed(file, files)
        for file in files
        if file.name.endswith(DEFINITION_SUFFIX) and file not in templates
    ]
    overridden = [seed.definition["TableName"] for seed in seeds]
    for tables in read_templates(templates, parameters).values():
        for seed in tables:
            if (name := seed.definition["TableName"]) not in overridden:
                seeds.append(seed._replace(items=_item_files(name, files)))
    used = {file for seed in seeds for file in (seed.file, *seed.items)}.union(templates)
    for file in files:
        if file not in used and ".items" in file.name:
            name = file.name.rpartition(".items")[0]
            raise SettingsInvalid(
                f"{file} has no table definition. Define the table in {name}{DEFINITION_SUFFIX}"
            )
        if file not in used:
            out.note(
                f"ignoring {file}, because it is not a template or model with tables, and its name "
                f"matches neither NAME{DEFINITION_SUFFIX} nor NAME.items.*"
            )
    return seeds


def _read_seed(file: Path, others: list[Path]) -> Seed:
    name = file.name.removesuffix(DEFINITION_SUFFIX)
    try:
        definition = msgspec.json.decode(read_text(file), type=Document)
        for wrapper in ("Table", "TableDescription"):
            if wrapper in definition:
                definition |= _definition_of(definition.pop(wrapper))
        time_to_live = msgspec.convert(definition.pop("TimeToLiveSpecification", {}), Document)
        described = definition.pop("TimeToLiveDescription", {})
        if described.get("TimeToLiveStatus") in ("ENABLED", "ENABLING"):
            time_to_live = time_to_live or {"AttributeName": described.get("AttributeName")}
    except (msgspec.DecodeError, CommandFailed, UnicodeError, TypeError, AttributeError) as error:
        raise SettingsInvalid(f"{file} is not a valid JSON table definition: {error}") from None
    if "KeySchema" not in definition:
        raise SettingsInvalid(
            f"{file} has no KeySchema. It must contain the input of CreateTable, or the output of "
            "CreateTable or DescribeTable"
        )
    if isinstance(stream := definition.get("StreamSpecification"), dict):
        stream.setdefault("StreamEnabled", True)  # A definition copied from a template lacks this.
    definition.setdefault("TableName", name)
    if "ProvisionedThroughput" not in definition:
        definition.setdefault("BillingMode", "PAY_PER_REQUEST")
    return Seed(file, definition, time_to_live, _item_files(name, others))


def _item_files(name: str, others: list[Path]) -> list[Path]:
    return [
        other
        for other in others
        if f"{other.name}.".startswith(f"{name}.items.")
        and not other.name.endswith(DEFINITION_SUFFIX)
    ]


def _definition_of(described: Document) -> Document:
    """Convert the output of DescribeTable to the input of CreateTable, with on-demand billing."""
    definition = _select_fields(
        described, "TableName", "AttributeDefinitions", "KeySchema", "StreamSpecification"
    )
    for kind in ("GlobalSecondaryIndexes", "LocalSecondaryIndexes"):
        if indexes := described.get(kind):
            definition[kind] = [
                _select_fields(index, "IndexName", "KeySchema", "Projection") for index in indexes
            ]
    if indexes := described.get("VectorIndexes"):
        definition["VectorIndexes"] = [_select_fields(index, *VECTOR_MEMBERS) for index in indexes]
    return definition


def _select_fields(document: Document, *names: str) -> Document:
    return {name: document[name] for name in names if name in document}


def load_seeds(seeds: list[Seed], connect: Callable[..., Client], out: Reporter) -> None:
    """Create the tables and import their items, skipping tables that are already loaded."""
    if not seeds:
        return
    with connect() as client:
        for seed in seeds:
            try:
                _load(client, seed, connect, out)
            except BadRequest as error:
                raise SettingsInvalid(f"{seed.file}: {error}") from None


def _load(client: Client, seed: Seed, connect: Callable[..., Client], out: Reporter) -> None:
    def call(operation: str, request: Document, writes: bool = False) -> Any:
        return msgspec.json.decode(run_operation(client, operation, request, writes) or b"{}")

    name = seed.definition["TableName"]
    table = {"TableName": name}
    try:
        arn = call("DescribeTable", table)["Table"]["TableArn"]
    except UnknownTable:
        tags = [*seed.definition.get("Tags", ()), {"Key": LOADING_TAG, "Value": ""}]
        created = call("CreateTable", seed.definition | {"Tags": tags}, writes=True)
        arn = created["TableDescription"]["TableArn"]
    tags = call("ListTagsOfResource", {"ResourceArn": arn}).get("Tags", [])
    if all(tag["Key"] != LOADING_TAG for tag in tags):
        out.note(f"table {name} already exists, so it is not loaded again")
        return
    out.note(f"loading table {name}")
    expiry = call("DescribeTimeToLive", table)["TimeToLiveDescription"]
    ttl_setting = seed.time_to_live
    if (
        ttl_setting
        and ttl_setting.get("Enabled", True)
        and expiry["TimeToLiveStatus"] == "DISABLED"
    ):
        specification = {"TimeToLiveSpecification": {"Enabled": True} | ttl_setting}
        call("UpdateTimeToLive", table | specification, writes=True)
    if seed.inline_items:
        _import_inline_items(seed, connect, out)
    if seed.items:
        files = [*map(str, seed.items)]
        # Test data is often the first page of a scan.
        import_files(files, PREFIX + name, connect, out, from_start=True, incomplete=True)
    call("UntagResource", {"ResourceArn": arn, "TagKeys": [LOADING_TAG]}, writes=True)


def _import_inline_items(seed: Seed, connect: Callable[..., Client], out: Reporter) -> None:
    name = seed.definition["TableName"]
    with TemporaryDirectory(prefix="kvorum-") as folder:
        file = Path(folder, "TableData")
        lines = [{"Item": item} for item in seed.inline_items]
        file.write_bytes(msgspec.json.Encoder().encode_lines(lines))
        try:
            import_files([str(file)], PREFIX + name, connect, out, from_start=True)
        except CommandFailed as error:
            cause = str(error).replace(f"{file}, line", "item")
            raise CommandFailed(f"{seed.file}, table {name}, {cause}") from None
