"""The command ``kvorum dynamodb compare``."""

from collections import Counter
from collections.abc import Iterator
from threading import Event
from typing import Annotated, Any, Final, get_args

from kvorum.base.quantities import counted
from kvorum.cli.dynamodb.endpoint_options import Endpoints, connected
from kvorum.cli.framework.error_handling import OK, REFUSED
from kvorum.cli.framework.output import out
from kvorum.dynamodb.move.comparison import ItemComparison, Kind
from kvorum.dynamodb.move.direction import check_repairable
from kvorum.dynamodb.move.progress import PROGRESS_TABLE
from kvorum.dynamodb.move.remote.copier import Copier
from kvorum.dynamodb.move.remote.equality import KEY, definition_of, key_text, stream_of
from kvorum.dynamodb.move.remote.errors import DENIED, RequestFailed
from kvorum.dynamodb.move.remote.table import GET_ITEMS_MAX, RemoteTable, cost_text
from kvorum.dynamodb.operations.schema.attribute_values import Item
from kvorum.errors import SettingsInvalid

DIFFERENCES: Final = ("definition", "missing", "extra", "different")
SAME_ID: Final = (
    "both tables have the same id. Unless one cluster was restored from a backup of the other, "
    "--source and --target lead to the same table, and this comparison proves nothing. "
    "After a restore, pass --allow-same-id"
)
LABELS: Final = {
    "missing": "missing in the target",
    "extra": "only in the target",
    "different": "different",
}


def compare(
    table: Annotated[str, "TABLE", "The name of the DynamoDB table, without `dynamodb.`."],
    endpoints: Endpoints,
    target_table: Annotated[
        str, "--target-table NAME", "The name of the copy, if it is not TABLE."
    ] = "",
    repair: Annotated[
        bool, "--repair", "Make the differing items of the target equal to those of the source."
    ] = False,
    wait: Annotated[
        float,
        "--wait SECONDS",
        "How long to keep reading an item that differs. Allow more than the copy's lag.",
        {"min": 0},
    ] = 10.0,
    limit: Annotated[
        int, "--limit N", "Stop after this many differences, or never with 0.", {"min": 0}
    ] = 100,
    incomplete: Annotated[
        bool, "--incomplete", "Accept that items which keep changing cannot be compared."
    ] = False,
    allow_same_id: Annotated[
        bool,
        "--allow-same-id",
        "Accept that both tables have the same id, as after the restore of a whole cluster.",
    ] = False,
) -> int:
    """Compare two DynamoDB tables, in AWS, in kvorum or at any other endpoint.

    The command compares the keys, the definitions of indexes, the time-to-live attribute, and all
    items. It prints each difference, and exits with 1 if one remains, or with 2 if a request fails.
    It writes only with --repair, which puts and deletes items in the target. It uses only a share
    of each table's capacity, and slows down when it is throttled.

    Writes may continue, because an item that differs is read again for up to --wait. An expired
    item that only one table still has is no difference. The exit code is also 1 if an item keeps
    changing in both tables, or if the tables have the same id, unless an option accepts that. The
    command needs the extra [compare].
    """
    with connected(endpoints, Event()) as (source, target):
        original = RemoteTable(source, table, endpoints.share / 100)
        copy = RemoteTable(target, target_table or table, endpoints.share / 100)
        is_same_arn = original.description["TableArn"] == copy.description["TableArn"]
        if source.url == target.url and is_same_arn:
            raise SettingsInvalid(f"--source and --target name the same table at {source.url}")
        # The restore of a whole cluster keeps the ids of its tables, so the items are compared too.
        table_id = None if allow_same_id else original.description.get("TableId")
        has_same_id = table_id is not None and table_id == copy.description.get("TableId")
        if has_same_id:
            out.note(SAME_ID)
        if repair:
            _check_repair(original, copy)
        for side, one in (("source", original), ("target", copy)):
            out.note(f"the {side} is read with {cost_text(one, one.scan_units + one.lookup_units)}")
        items = ItemComparison(original, copy, wait)
        copier = Copier(original, copy, lambda: None) if repair else None
        counts, is_complete = _count(_findings(original, copy, items), limit, copier)
    outcome = _report(counts, items.scanned, is_complete, has_same_id)
    if outcome == "changing" and not incomplete:
        out.note("compare again when the writers have stopped, or accept this with --incomplete")
    is_accepted = outcome in ("equal", "repaired") or (outcome == "changing" and incomplete)
    return OK if is_accepted else REFUSED


def _check_repair(source: RemoteTable, target: RemoteTable) -> None:
    try:
        check_repairable(source, target)
    except RequestFailed as error:
        if error.name != DENIED:
            raise
        raise RequestFailed(
            f"a repair must read the table {PROGRESS_TABLE} on both sides, even if it does not "
            f"exist, to rule out that it would damage a moved table. {error}"
        ) from None


def _count(
    findings: Iterator[tuple[dict[str, Any], str]], limit: int, copier: Copier | None
) -> tuple[Counter[str], bool]:
    """Print and repair the findings. Return their counts, and whether the comparison finished."""
    counts: Counter[str] = Counter()
    is_complete = True
    keys: dict[str, Item] = {}

    def repair() -> None:
        if copier is not None:
            copier.repair([*keys.values()])
        keys.clear()

    for document, text in findings:
        counts[document["kind"]] += 1
        out.json(document)
        if document["kind"] in DIFFERENCES:
            out.line(text)
        if copier is not None and document["kind"] in LABELS:
            counts["repaired"] += 1
            keys[key_text(document["key"])] = document["key"]
            if len(keys) == GET_ITEMS_MAX:
                repair()
        if document.get("part") == KEY:
            out.note("the items cannot be compared, because the key attributes differ")
            is_complete = False
        if limit and _differences(counts) >= limit:
            out.note(f"stopped after {limit:,} differences; --limit 0 lists all of them")
            is_complete = False
            break
    repair()
    return counts, is_complete


def _differences(counts: Counter[str]) -> int:
    """Return the number of differences that remain."""
    return sum(counts[kind] for kind in DIFFERENCES) - counts["repaired"]


def _findings(
    source: RemoteTable, target: RemoteTable, items: ItemComparison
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
        text = f"{LABELS.get(kind, kind)}{names}: {key_text(key)}"
        yield {"kind": kind, "key": key, "attributes": attributes}, text


def _report(
    counts: Counter[str], scanned: dict[str, int], is_complete: bool, has_same_id: bool
) -> str:
    """Print the summary, and return the outcome."""
    differences = _differences(counts)
    outcome = "different" if differences else "changing" if counts["changing"] else "equal"
    if outcome == "equal" and counts["repaired"]:
        outcome = "repaired"
    if has_same_id and not differences:
        outcome = "same_id"
    out.json(
        {"outcome": outcome, "complete": is_complete, "scanned": scanned}
        | {kind: counts[kind] for kind in ("definition", *get_args(Kind))}
        | ({"repaired": counts["repaired"]} if counts["repaired"] else {})
    )
    verdict = {
        "equal": "the tables are equal",
        "repaired": "all differences were repaired",
        "changing": "no difference was found",
        "same_id": "the table may have been compared with itself, without a difference",
        "different": counted(differences, "difference"),
    }[outcome]
    parts = [verdict]
    # After an early stop, a count of 0 would look like an empty table.
    read = [f"{count:,} in the {side}" for side, count in scanned.items() if count or is_complete]
    if read:
        parts.append(f"items read{'' if is_complete else ' before stopping'}: {', '.join(read)}")
    if counts["repaired"]:
        parts.append(f"repaired: {counts['repaired']:,}")
    if counts["expired"]:
        parts.append(f"expired, and already deleted in one table: {counts['expired']:,}")
    if counts["changing"]:
        parts.append(f"changing too often to be compared: {counts['changing']:,}")
    out.line("; ".join(parts))
    return outcome
