"""Finds the data files in an imported folder, such as a DynamoDB export copied from S3."""

from pathlib import Path
from typing import Final

import msgspec

from kvorum.cli.framework.error_handling import using
from kvorum.cli.importer.readers import listed
from kvorum.errors import SettingsInvalid

MANIFEST: Final = "manifest-files.json"
SUFFIXES: Final = (".json", ".jsonl", ".ndjson", ".csv", ".ion")


class _DataFile(msgspec.Struct):
    """One line of an export's manifest."""

    key: str = msgspec.field(name="dataFileS3Key")


def data_files(names: list[str]) -> list[str]:
    """Return the files to import, in order. Raises ``SettingsInvalid`` if one is missing."""
    files: list[str] = []
    for name in names:
        if name != "-" and Path(name).is_dir():
            with using(name):
                files += map(str, _files_in(Path(name)))
        else:
            files.append(name)
    for file in files:
        if file != "-":
            with using(file):
                Path(file).stat()
    return files


def _files_in(folder: Path) -> list[Path]:
    manifests = sorted(folder.rglob(MANIFEST))
    if len(manifests) > 1:
        exports = listed([str(manifest.parent) for manifest in manifests])
        raise SettingsInvalid(
            f"{folder} contains several DynamoDB exports; specify one of them: {exports}"
        )
    if manifests:
        return _files_of_export(manifests[0])
    inner = folder / "data"
    files = _data_files_in(folder) or (_data_files_in(inner) if inner.is_dir() else [])
    if not files:
        raise SettingsInvalid(f"{folder} contains no DynamoDB export and no JSON or CSV files")
    return files


def _data_files_in(folder: Path) -> list[Path]:
    return sorted(
        file
        for file in folder.iterdir()
        if file.is_file()
        and file.name.lower().removesuffix(".gz").endswith(SUFFIXES)
        and not file.name.startswith((".", "manifest-"))
    )


def _files_of_export(manifest: Path) -> list[Path]:
    """Return the files that a manifest lists. Raises ``SettingsInvalid`` if any is missing."""
    try:
        entries = msgspec.json.Decoder(_DataFile).decode_lines(manifest.read_bytes())
    except msgspec.DecodeError as error:
        raise SettingsInvalid(
            f"{manifest} is not a valid manifest of a DynamoDB export: {error}"
        ) from None
    files = [manifest.parent / "data" / entry.key.rpartition("/")[2] for entry in entries]
    # Also accept a file that was decompressed after the download.
    files = [
        file if file.exists() else file.with_name(file.name.removesuffix(".gz")) for file in files
    ]
    missing = [entry.key for entry, file in zip(entries, files, strict=True) if not file.exists()]
    if missing:
        raise SettingsInvalid(
            f"the export in {manifest.parent} is incomplete, so nothing was imported. Copy these "
            f"missing files into its data folder: {listed(missing)}"
        )
    return files
