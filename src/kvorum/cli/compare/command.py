"""The command ``kvorum dynamodb compare``."""

from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from importlib.util import find_spec
from typing import TYPE_CHECKING, Annotated, Any, Final, get_args

import msgspec

from kvorum.cli.compare.definitions import KEY, definition_of, stream_of
from kvorum.cli.compare.items import ItemComparison, Kind
from kvorum.cli.framework.error_handling import OK, REFUSED
from kvorum.cli.framework.output import out
from kvorum.errors import SettingsInvalid

if TYPE_CHECKING:
    from kvorum.cli.compare.remote_table import RemoteTable

DIFFERENCES: Final = ("definition", "missing", "extra", "different")
SAME_ID: Final = (
    "both tables have the same id. Unless one cluster was restored from a backup of the other, "
    "--source and --target lead to the same table, and this comparison proves nothing"
)
LABELS: Final = {
    "missing": "missing in the target",
    "extra": "only in the target",
    "different": "different",
}


def compare(
    table: Annotated[str, "TABLE", "The name of the DynamoDB table, without `dynamodb.`."],
    source: Annotated[str, "--source URL", "The endpoint of the original table."],
    source_profile: Annotated[
        str,
        "--source-profile NAME",
        "The AWS profile with the credentials, the region and any ca_bundle for --source.",
    ],
    target: Annotated[str, "--target URL", "The endpoint of the copy."],
    target_profile: Annotated[str, "--target-profile NAME", "The AWS profile for --target."],
    target_table: Annotated[
        str, "--target-table NAME", "The name of the copy, if it is not TABLE."
    ] = "",
    rate: Annotated[
        int, "--rate N", "The most items to read per second from each endpoint.", {"min": 1}
    ] = 2000,
    wait: Annotated[
        float,
        "--wait SECONDS",
        "How long to keep reading an item that differs. Allow more than the copy's lag.",
        {"min": 0},
    ] = 10.0,
    limit: Annotated[
        int, "--limit N", "Stop after this many differences, or never with 0.", {"min": 0}
    ] = 100,
) -> int:
    """Compare two DynamoDB tables, in AWS, in kvorum or at any other endpoint.

    The command compares the keys, the definitions of indexes, the time-to-live attribute, and all
    items. It only reads. It prints each difference, and exits with 1 if there is one, or with 2 if
    it cannot read a table.

    Writes may continue, because an item that differs is read again for up to --wait. Two kinds of
    items are counted, but are not differences: an expired item that only one table still has, and
    an item that keeps changing in both tables. The command needs the extra [compare].
    """
    if find_spec("boto3") is None:
        raise SettingsInvalid(
            "this command needs the package boto3. Install kvorum with the extra [compare], or "
            "run: pip install boto3"
        )
    from kvorum.cli.compare.remote_table import RemoteTable, connect

    with (
        closing(connect("--source", source, source_profile)) as source_client,
        closing(connect("--target", target, target_profile)) as target_client,
    ):
        original = RemoteTable(source_client, table, rate)
        copy = RemoteTable(target_client, target_table or table, rate)
        if source == target and original.description["TableArn"] == copy.description["TableArn"]:
            raise SettingsInvalid(f"--source and --target name the same table at {source}")
        # This is no error, because the restore of a whole cluster keeps the ids of its tables.
        table_id = original.description.get("TableId")
        has_same_id = table_id is not None and table_id == copy.description.get("TableId")
        if has_same_id:
            out.note(SAME_ID)
        items = ItemComparison(original, copy, wait)
        counts: Counter[str] = Counter()
        is_complete = True
        for document, text in _findings(original, copy, items):
            counts[document["kind"]] += 1
            out.json(document)
            if document["kind"] in DIFFERENCES:
                out.line(text)
            if document.get("part") == KEY:
                out.note("the items cannot be compared, because the key attributes differ")
                is_complete = False
            if limit and sum(counts[kind] for kind in DIFFERENCES) >= limit:
                out.note(f"stopped after {limit:,} differences; --limit 0 lists all of them")
                is_complete = False
                break
    return _report(counts, items.scanned, is_complete, has_same_id)


def _findings(
    source: "RemoteTable", target: "RemoteTable", items: ItemComparison
) -> Iterator[tuple[dict[str, Any], str]]:
    """Yield each finding as a JSON document and as a line of text."""
    streams = [stream_of(one.description) for one in (source, target)]
    if streams[0] != streams[1]:  # A move needs a stream on only one side at a time.
        out.note(f"not counted as a difference: the streams are {streams[0]} and {streams[1]}")
    first, second = (
        definition_of(one.description, one.expiry_attribute) for one in (source, target)
    )
    for part in first | second:
        if (left := first.get(part)) != (right := second.get(part)):
            yield (
                {"kind": "definition", "part": part, "source": left, "target": right},
                f"{part}: {left or 'none'} in the source, but {right or 'none'} in the target",
            )
    for kind, key, attributes in items.findings() if first[KEY] == second[KEY] else ():
        names = f" in {', '.join(attributes)}" if attributes else ""
        text = f"{LABELS.get(kind, kind)}{names}: {msgspec.json.encode(key).decode()}"
        yield {"kind": kind, "key": msgspec.to_builtins(key), "attributes": attributes}, text


def _report(
    counts: Counter[str], scanned: dict[str, int], is_complete: bool, has_same_id: bool
) -> int:
    differences = sum(counts[kind] for kind in DIFFERENCES)
    outcome = "different" if differences else "changing" if counts["changing"] else "equal"
    if has_same_id and not differences:
        outcome = "same_id"
    out.json(
        {"outcome": outcome, "complete": is_complete, "scanned": scanned}
        | {kind: counts[kind] for kind in ("definition", *get_args(Kind))}
    )
    verdict = {
        "equal": "the tables are equal",
        "changing": "no difference was found",
        "same_id": "the table may have been compared with itself, without a difference",
        "different": f"{differences:,} difference{'' if differences == 1 else 's'}",
    }[outcome]
    parts = [verdict]
    # After an early stop, a count of 0 would look like an empty table.
    read = [f"{count:,} in the {side}" for side, count in scanned.items() if count or is_complete]
    if read:
        parts.append(f"items read{'' if is_complete else ' before stopping'}: {', '.join(read)}")
    if counts["expired"]:
        parts.append(f"expired, and already deleted in one table: {counts['expired']:,}")
    if counts["changing"]:
        parts.append(f"changing too often to be compared: {counts['changing']:,}")
    out.line("; ".join(parts))
    return REFUSED if differences else OK
