"""Translates the arguments of DynamoDB Local, so that its container can be replaced with ours.

DynamoDB Local stores its tables unless it gets -inMemory, whereas ``kvorum dynamodb`` stores them
only with --data. A command line with any argument of DynamoDB Local follows the first rule.
"""

import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from kvorum.base.file_errors import using
from kvorum.cli.framework.parser import UsageError
from kvorum.local.child_processes import TOPOLOGY_FILE

# kvorum always shares its tables between regions and keys.
WITHOUT_VALUE: Final = ("-inMemory", "-sharedDb", "-disableTelemetry", "-optimizeDbBeforeStartup")
JVM_PREFIXES: Final = ("-D", "-X")
WITH_VALUE: Final = ("-jar", "-dbPath", "-port", "-cors")
# Without -dbPath, DynamoDB Local puts its file into the current directory, and kvorum this folder.
DEFAULT_DATA: Final = "kvorum-dynamodb"
# DynamoDB Local names its file after the access key and the region, unless it has -sharedDb.
_DATABASE: Final = re.compile(r"shared-local-instance\.db|.+_.+\.db")
# The current directory can have other programs' databases, so a name there needs a usual region.
_DATABASE_AMONG_OTHERS: Final = re.compile(
    r"shared-local-instance\.db|.+_(local|localhost|[a-z]{2}(-[a-z]+)+-\d)\.db"
)


def translate(words: Sequence[str]) -> list[str]:
    """Return the arguments of ``kvorum dynamodb``, with those of DynamoDB Local replaced."""
    translated: list[str] = []
    db_path: str | None = None
    remaining = iter(words)
    for word in remaining:
        if word in WITH_VALUE:
            value = next(remaining, None)
            if value is None:
                raise UsageError(f"{word} needs a value")
            if word == "-cors":
                os.environ["KVORUM_DYNAMODB_CORS_ORIGIN"] = value
            elif word == "-port":
                translated += ["--listen-port", value]
            elif word == "-dbPath":
                db_path = value
        elif word == "-delayTransientStatuses":
            raise UsageError(f"{word} is not supported. With --strict, new tables are CREATING")
        elif word not in WITHOUT_VALUE and not word.startswith(JVM_PREFIXES):
            translated.append(word)
    has_data = any(word.partition("=")[0] == "--data" for word in translated)
    if ("-inMemory" in words) + (db_path is not None) + has_data > 1:
        raise UsageError("-inMemory, -dbPath and --data exclude each other")
    if translated == list(words) or "-inMemory" in words or has_data:
        return translated
    if db_path is None:
        _check_no_tables_are_left(Path(), _DATABASE_AMONG_OTHERS, Path(DEFAULT_DATA))
    else:
        _check_no_tables_are_left(Path(db_path), _DATABASE, Path(db_path))
    return [*translated, "--data", DEFAULT_DATA if db_path is None else db_path]


def _check_no_tables_are_left(folder: Path, database: re.Pattern[str], data: Path) -> None:
    """Refuse a first start beside a file of DynamoDB Local, whose tables would seem to be gone."""
    with using(folder):
        if not folder.is_dir() or (data / TOPOLOGY_FILE).exists():
            return
        files = sorted(file for file in folder.iterdir() if database.fullmatch(file.name))
    if files:
        raise UsageError(
            f"{files[0]} is a database of DynamoDB Local, which kvorum cannot read, so the node "
            "would start without its tables. Pass an empty directory with -dbPath, and create the "
            "tables there. To copy their items, save the output of `aws dynamodb scan` from "
            "DynamoDB Local, and load it with `kvorum import`"
        )
