"""Recognizes templates and models by their contents, and reads their tables."""

from pathlib import Path
from typing import Final

from kvorum.base.file_errors import using
from kvorum.cli.local.table_files.cloudformation import TABLE_TYPES, template_tables
from kvorum.cli.local.table_files.documents import Seed, read_document
from kvorum.cli.local.table_files.intrinsics import Template
from kvorum.cli.local.table_files.parameters import Parameters
from kvorum.cli.local.table_files.serverless import Service
from kvorum.cli.local.table_files.workbench import model_tables
from kvorum.errors import CommandFailed, SettingsInvalid

SUFFIXES: Final = (".json", ".yaml", ".yml", ".template")
SEARCHED_BYTES: Final = 4 << 20  # Larger than any template, and a model starts with its tables.


def may_define_tables(file: Path) -> bool:
    """Return whether a file looks like a template or a model with tables, without parsing it."""
    if file.suffix not in SUFFIXES or not file.is_file():
        return False
    with using(file), file.open("rb") as stream:
        content = stream.read(SEARCHED_BYTES).replace(b"\0", b"")  # The file may be in UTF-16.
    markers = (*TABLE_TYPES, '"DataModel"')
    return file.stem == "serverless" or any(marker.encode() in content for marker in markers)


def read_templates(files: list[Path], parameters: Parameters) -> dict[Path, list[Seed]]:
    """Return the tables of each file. Raises ``SettingsInvalid``."""
    included: set[Path] = set()
    # A serverless.yml comes first, because the files that it includes are not read on their own.
    return {
        file: [] if file.resolve() in included else _read(file, parameters, included)
        for file in sorted(files, key=lambda file: file.stem != "serverless")
    }


def _read(file: Path, parameters: Parameters, included: set[Path]) -> list[Seed]:
    try:
        document = read_document(file)
        if not isinstance(document, dict):
            return []
        if "DataModel" in document:
            return list(model_tables(file, document))
        if "resources" not in document:
            return list(template_tables(file, Template(document, parameters)))
        service = Service(file, document, parameters)
        seeds = list(template_tables(file, service.template()))
        included.update(service.included)
        return seeds
    except (ValueError, CommandFailed) as error:
        cause = str(error)
    except KeyError as error:
        cause = f"{error} is missing"
    except RecursionError:
        cause = "a variable or a condition refers to itself"
    except (TypeError, AttributeError, IndexError) as error:
        cause = f"this is not a valid template or NoSQL Workbench model ({error})"
    raise SettingsInvalid(f"{file}: {cause}")
