"""Finds the data files in an imported folder, such as a DynamoDB export copied from S3."""

from pathlib import Path
from typing import Final

from kvorum.base.file_errors import using
from kvorum.base.reporting import Reporter
from kvorum.errors import SettingsInvalid
from kvorum.importer.aws_export import MANIFEST, MARKERS, AwsExport, UnusableExport
from kvorum.importer.foreign_formats import INCREMENTAL_EXPORT
from kvorum.importer.readers import listed

SUFFIXES: Final = (".json", ".jsonl", ".ndjson", ".csv", ".ion")


def exports_in(names: list[str]) -> tuple[list[AwsExport], list[UnusableExport]]:
    """Return the exports in the named folders, and separately those without valid manifests.

    Both lists are empty if anything else is named too.
    """
    found: dict[Path, list[Path]] = {}
    for name in names:
        with using(name):
            found[Path(name)] = _export_folders(Path(name))
    folders = [folder for inside in found.values() for folder in inside]
    # A pattern such as AWSDynamoDB/* also names the data folder of incremental exports.
    shared = {folder.parent / "data" for folder in folders}
    if not all(inside or path in shared for path, inside in found.items()):
        return [], []
    exports: list[AwsExport] = []
    unreadable: list[UnusableExport] = []
    for folder in folders:
        with using(folder):
            try:
                exports.append(AwsExport(folder))
            except UnusableExport as error:
                unreadable.append(error)
    if unreadable and not exports:
        raise unreadable[0]
    return exports, unreadable


def _export_folders(folder: Path) -> list[Path]:
    return sorted({file.parent for file in folder.rglob("*") if file.name in MARKERS})


def _full_export(folder: Path) -> AwsExport:
    if (export := AwsExport(folder)).is_incremental:
        raise SettingsInvalid(f"{folder}: {INCREMENTAL_EXPORT}")
    return export


def data_files(names: list[str], out: Reporter) -> list[str]:
    """Return the files to import, in order. Raises ``SettingsInvalid`` if one is missing."""
    files: list[str] = []
    named_by_export: dict[Path, set[Path]] = {}
    for name in names:
        with using(name):
            if name == "-":
                files.append(name)
            elif Path(name).is_dir():
                files += map(str, _files_in(Path(name)))
            else:
                Path(name).stat()
                files.append(name)
                if export := _export_around(Path(name).parent):
                    named_by_export.setdefault(export, set()).add(export / "data" / Path(name).name)
    for export, named in named_by_export.items():
        with using(export):
            _verify_named_files(export, named, out)
    return files


def _export_around(folder: Path) -> Path | None:
    """Return the folder of an export, if ``folder`` is its data folder."""
    folder = folder.resolve()
    return folder.parent if folder.name == "data" and (folder.parent / MANIFEST).exists() else None


def _verify_named_files(folder: Path, named: set[Path], out: Reporter) -> None:
    export = _full_export(folder)
    if all(file in named or not file.exists() for file in export.files):
        export.verify()  # A pattern such as data/*.gz stands for the whole export.
    elif chosen := sorted(named & export.files.keys()):
        for file in chosen:
            export.verify_file(file)
        out.note(f"importing only {len(chosen)} of the {len(export.files)} data files in {folder}")


def _files_in(folder: Path) -> list[Path]:
    exports = _export_folders(folder)
    if len(exports) > 1:
        raise SettingsInvalid(
            f"{folder} contains several DynamoDB exports; specify one of them: "
            f"{listed([*map(str, exports)])}"
        )
    if export_folder := exports[0] if exports else _export_around(folder):
        export = _full_export(export_folder)
        export.verify()
        return list(export.files)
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
