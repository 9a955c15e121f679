"""``kvorum settings``, and the loading of settings from files and environment variables.

A node reads its settings from a TOML file (``--config FILE``). Environment variables, named
``KVORUM_`` followed by the setting in uppercase, override the file. An error names the file or
variable, the setting and the reason.
"""

import os
import re
from collections.abc import Mapping
from contextlib import suppress
from difflib import get_close_matches
from pathlib import Path
from typing import Annotated, Any, Final

import msgspec

from kvorum.base.bounded_input import read_file
from kvorum.base.config import MEANINGS, NodeConfig, check_config
from kvorum.base.file_errors import using
from kvorum.base.operating_system import create_private, sync_file
from kvorum.base.text_encoding import as_utf8, bare
from kvorum.cli.framework.output import out
from kvorum.client.net.addresses import DEFAULT_PORT, Address, parse_address
from kvorum.errors import BadRequest, SettingsInvalid
from kvorum.model.cluster.topology import Topology, TopologyInvalid, decode_topology

SettingsFile = Annotated[
    Path | None,
    "--config FILE",
    "A TOML file with node settings. `kvorum settings` lists all settings.",
]
VARIABLE_PREFIX: Final = "KVORUM_"
# The port to use if an option specifies only a host.
DEFAULT_PORTS: Final = {
    "--listen": DEFAULT_PORT,
    "--http": 7480,
    "--admin": 7490,
    "--dynamodb": 8000,
}
# The similarity, from 0 to 1, above which a variable counts as a misspelled setting.
TYPO_CUTOFF: Final = 0.8
# A variable with this ending is meant as a size limit of the node, even if no setting is similar.
SIZE_LIMIT_SUFFIX: Final = "_bytes_max"

_FIELDS: Final = {field.name: field.type for field in msgspec.structs.fields(NodeConfig)}


def read_config(file: Path | None, environment: Mapping[str, str] = os.environ) -> NodeConfig:
    """Load a node's settings. Environment variables override the file."""
    values: dict[str, Any] = {}
    origin: dict[str, str] = {}
    if file is not None:
        for key, setting in _read_toml(file).items():
            values[key] = _converted(f"{file}: {key}", key, setting, strict=True)
            origin[key] = f"{file}: "
    _reject_unknown_variables(environment)
    for key in _FIELDS:
        variable = VARIABLE_PREFIX + key.upper()
        if text := bare(environment.get(variable, "")):  # An empty variable counts as unset.
            values[key] = _converted(variable, key, text, strict=False)
            origin[key] = f"{variable}: "
    config = NodeConfig(**values)
    try:
        check_config(config)
    except SettingsInvalid as error:
        raise SettingsInvalid(f"{origin.get(error.setting, 'settings: ')}{error}") from None
    _check_engine(config.engine, origin.get("engine", "settings: "))
    return config


def _check_engine(name: str, origin: str) -> None:
    """Raise ``SettingsInvalid`` if the setting names an unknown storage engine."""
    if not name:
        return
    from kvorum.server.disk.engine_registry import (
        check_name,  # Imported here because most commands do not need the storage code.
    )

    try:
        check_name(name)
    except ValueError as error:
        raise SettingsInvalid(f"{origin}{error}") from None


def _reject_unknown_variables(environment: Mapping[str, str]) -> None:
    """Raise if an environment variable looks like a setting, but there is no such setting.

    Without this check, the variable would be silently ignored. Other ``KVORUM_`` variables are
    allowed, for example ``KVORUM_NODES``, the variables of the tests, and those that an
    orchestrator sets for a service named kvorum.
    """
    for variable in environment:
        name = variable.removeprefix(VARIABLE_PREFIX).lower()
        if not variable.startswith(VARIABLE_PREFIX) or name in _FIELDS:
            continue
        for similar in get_close_matches(name, _FIELDS, 1, TYPO_CUTOFF):
            raise SettingsInvalid(
                f"{variable}: there is no such setting; did you mean "
                f"{VARIABLE_PREFIX}{similar.upper()}?"
            )
        if name.endswith(SIZE_LIMIT_SUFFIX) and bare(environment[variable]):
            raise SettingsInvalid(
                f"{variable}: there is no such setting; `kvorum settings` lists all settings"
            )


def _read_text(file: Path) -> str:
    """Return the text of a file. Raises ``SettingsInvalid`` if it cannot be read or decoded."""
    try:
        with using(file):
            return as_utf8(read_file(file)).decode()
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise SettingsInvalid(f"{file}: line {line} is not UTF-8; save the file as UTF-8") from None


def _read_toml(file: Path) -> dict[str, Any]:
    import tomllib  # Imported here because most commands do not read a settings file.

    try:
        return tomllib.loads(_read_text(file))
    except tomllib.TOMLDecodeError as error:
        raise SettingsInvalid(f"{file}: invalid TOML: {error}") from None


def _converted(where: str, key: str, setting: object, *, strict: bool) -> Any:
    if key not in _FIELDS:
        raise SettingsInvalid(
            f"{where}: there is no such setting; `kvorum settings` lists all settings"
        )
    try:
        return msgspec.convert(setting, _FIELDS[key], strict=strict)
    except msgspec.ValidationError:
        if _FIELDS[key] is str:
            raise SettingsInvalid(
                f'{where}: expected a string, got {setting!r}; write {key} = "{setting}"'
            ) from None
        # The remaining settings are all integers. If the value was quoted or written as 5.0, show
        # how to write it correctly.
        hint = ""
        with suppress(msgspec.ValidationError):
            hint = f"; write {key} = {msgspec.convert(setting, int, strict=False)}"
        raise SettingsInvalid(f"{where}: expected an integer, got {setting!r}{hint}") from None


def write_new(file: Path | str, data: bytes, exists: str = "", force: bool = False) -> None:
    """Create a file that only its owner can read, and sync it to disk. Raises ``SettingsInvalid``.

    ``exists`` is the error message to use if the file already exists. With ``force``, the file is
    overwritten instead, and keeps its permissions.
    """
    with using(file):
        try:
            descriptor = create_private(file, os.O_WRONLY)
        except FileExistsError:
            if not force:
                raise SettingsInvalid(exists) from None
            descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        with open(descriptor, "wb") as stream:
            stream.write(data)
            stream.flush()
            if os.path.isfile(file):
                sync_file(descriptor)


def read_topology(file: Path) -> Topology:
    """Read a topology file. Raises ``SettingsInvalid`` with the file name and the cause."""
    try:
        return decode_topology(_read_text(file).encode())
    except TopologyInvalid as error:
        raise SettingsInvalid(f"{file}: {error}") from None


def read_address(option: str, text: str) -> Address:
    """Parse the value of an address option. Raises ``SettingsInvalid``."""
    try:
        return parse_address(text, DEFAULT_PORTS[option])
    except BadRequest as error:
        raise SettingsInvalid(f"{option}: {error}") from None


def _without_password(url: str) -> str:
    """Mask the password of a URL, even if the URL is malformed or the password is not escaped."""
    url = re.sub(r"(?s)^((?:[\w+.-]+://)?+[^:]*):.*@", r"\1:...@", url)
    return re.sub(r"(?i)(password|passwd|pwd)=[^&]*", r"\1=...", url)


def settings(config: SettingsFile = None) -> None:
    """List the node settings with their current values, defaults and descriptions.

    The values are those that 'kvorum serve' would use, given the --config file and the environment.
    Passwords are shown as "...". The exit code is 2 if a setting is invalid.
    """
    current, defaults = read_config(config), NodeConfig()
    current = msgspec.structs.replace(current, engine_url=_without_password(current.engine_url))
    rows = [(name, getattr(current, name), getattr(defaults, name)) for name in MEANINGS]
    out.json(
        {
            name: {"value": value, "default": default, "meaning": MEANINGS[name]}
            for name, value, default in rows
        }
    )
    out.table(
        ["!setting", ">value", ">default", "meaning"],
        [[name, str(value), str(default), MEANINGS[name]] for name, value, default in rows],
    )
