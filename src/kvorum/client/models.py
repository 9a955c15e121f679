"""Codecs for models: dataclasses, msgspec structs, pydantic models, and types like ``list[int]``.

Models are stored as JSON, so that ``kvorum.JSON``, HTTP clients and other languages can read them.
pydantic converts its own classes, and msgspec converts the others. pydantic is imported only for a
class that was defined with it, so it is not a dependency.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import is_dataclass
from decimal import Decimal
from enum import Enum
from functools import lru_cache, partial
from typing import Any, Final, get_args, get_origin

import msgspec

from kvorum.base.overrides import override
from kvorum.client.arguments import BYTES, JSON, TEXT, Codec
from kvorum.client.model_comparison import first_difference
from kvorum.client.unknown_fields import UnknownFields
from kvorum.errors import BadRequest

# The first version that can read a field by its name even if the field has an alias.
PYDANTIC_VERSION_MIN: Final = (2, 11)
# What pydantic writes in place of a ``SecretStr`` or ``SecretBytes``.
SECRET_MASK: Final = b'"**********"'
ALLOWED: Final = (
    "kvorum.TEXT, kvorum.JSON, a kvorum.Codec, a class that is a dataclass, a msgspec.Struct or a "
    "pydantic model, or a standard type such as int or list[str]"
)
STANDARD_TYPES: Final = (bool, int, float, Decimal, list, tuple, dict, set, frozenset)
# The core may not import these modules, because they also have clocks and randomness.
STANDARD_MODULES: Final = ("datetime", "uuid")


class ModelCodec(Codec[Any]):
    """Converts the instances of one class to JSON and back, and validates them both ways."""

    __slots__ = ("_class", "_model")

    def __init__(self, model: Any) -> None:
        """``model`` is a class, or a generic class with its arguments, such as ``Page[User]``."""
        self._model = model
        kind = get_origin(model) or model
        self._class = dict if _is_typed_dict(kind) else kind
        super().__init__(self._validated_json, self._decoder(), JSON.content_type)

    def _decoder(self) -> Any:
        return msgspec.json.Decoder(self._model).decode

    def _json(self, value: Any) -> bytes:
        if self._class is Decimal:
            return str(value).encode()  # Without quotes, so that ``add`` takes it for a number.
        return msgspec.json.encode(value)

    def _validated_json(self, value: Any) -> bytes:
        name = self._model.__name__
        # Type checkers accept an int as a float.
        if not isinstance(value, (int, float) if self._class is float else self._class):
            raise BadRequest(
                f"with values={name}, a value must be an instance of {self._class.__name__}, "
                f"not {type(value).__name__}"
            )
        data = self._json(value)
        # Most classes do not check the types of their fields. Without this check, one mistaken
        # write would make every later read of the key fail.
        try:
            read = self.decode(data)
        except Exception as error:  # The class's own validators may raise anything.
            raise BadRequest(
                f"the value is not a valid {name}, so it could not be read back: {error}"
            ) from error
        if difference := first_difference(value, read):
            raise BadRequest(
                f"the {name} was not written, because it would not be read back unchanged: "
                f"{difference}. {self._advice(data)}"
            )
        return data

    @override
    def _undecoded_parts(self, read: list[tuple[bytes, Any]]) -> Callable[[bytes, Any], bytes]:
        return UnknownFields(read, self._json, self._as_known).added_to

    def _as_known(self, data: bytes) -> bytes:
        """Return a stored value as the model would write it, which is without unknown fields."""
        return self._json(self.decode(data))

    def _advice(self, data: bytes) -> str:
        return (
            "Use exactly the annotated types (no subclasses) and finite numbers, and make sure "
            "that validators and __post_init__ leave a stored value unchanged. Otherwise, pass a "
            "kvorum.Codec"
        )

    @override
    def _parts(self) -> tuple[object, ...]:
        return (self._model,)

    @override
    def __reduce__(self) -> tuple[Any, ...]:
        return model_codec, (self._model,)


class PydanticCodec(ModelCodec):
    """Stores fields under their names, because a field's aliases may differ for input and output.

    Aliases are accepted when reading, since another program may have written them.
    """

    __slots__ = ("_adapter", "_alias_keys")

    @override
    def _decoder(self) -> Any:
        import pydantic

        if tuple(map(int, pydantic.VERSION.split(".")[:2])) < PYDANTIC_VERSION_MIN:
            raise _old_pydantic(self._class)
        self._adapter: pydantic.TypeAdapter[Any] = pydantic.TypeAdapter(self._model)
        self._adapter.rebuild()  # The model may have deferred the building of its schema.
        fields = list(_fields_in(self._adapter.core_schema))
        names = {name for name, _ in fields}
        aliases = {path[0] for name, paths in fields for path in paths if path != [name]}
        if names.isdisjoint(aliases):
            return partial(self._adapter.validate_json, by_alias=True, by_name=True)
        self._alias_keys = [msgspec.json.encode(alias) + b":" for alias in aliases - names]
        return self._decode_names_first

    def _decode_names_first(self, data: bytes) -> Any:
        """Decode a model in which an alias is also a field's name. pydantic prefers the alias."""
        validate = partial(self._adapter.validate_json, data, by_name=True)
        try:
            value = validate(by_alias=False)
        except ValueError:
            return validate(by_alias=True)
        # If a key was ignored that only exists as an alias, another program has written the value.
        keys = [key for key in self._alias_keys if key in data]
        if any(data.count(key) > self._json(value).count(key) for key in keys):
            return validate(by_alias=True)
        return value

    @override
    def _json(self, value: Any) -> bytes:
        return self._adapter.dump_json(value, by_alias=False, round_trip=True, warnings=False)

    @override
    def _advice(self, data: bytes) -> str:
        if SECRET_MASK not in data:
            return super()._advice(data)
        return (
            "pydantic replaces secret fields with asterisks. To store their values, add a "
            "field_serializer that returns get_secret_value()"
        )


def _fields_in(schema: Any, key: Any = "") -> Iterator[tuple[str, list[list[Any]]]]:
    """Yield the name and the alias paths of each field in a pydantic core schema, at any depth."""
    if isinstance(schema, dict):
        if schema.get("type") in ("model-field", "dataclass-field", "typed-dict-field"):
            name = schema.get("name", key)
            alias = schema.get("validation_alias") or name
            path: list[Any] = [alias] if isinstance(alias, str) else alias
            yield name, path if isinstance(path[0], list) else [path]
        for inner_key, inner in schema.items():
            yield from _fields_in(inner, inner_key)
    elif isinstance(schema, list | tuple):
        for inner in schema:
            yield from _fields_in(inner)


def _old_pydantic(model: type) -> BadRequest:
    return BadRequest(
        f"values={model.__name__} needs a model of pydantic 2.11 or newer: upgrade pydantic, or "
        "pass a kvorum.Codec"
    )


def model_codec(model: Any) -> Codec[Any]:
    """Return the codec for a model class. Raises ``BadRequest`` for anything else."""
    if model is str or model is bytes:
        return TEXT if model is str else BYTES
    kind = get_origin(model) or model
    if not isinstance(kind, type):
        raise BadRequest(f"values= must be {ALLOWED}, not an instance of {type(model).__name__}")
    if hasattr(kind, "__pydantic_validator__"):
        return _cached(PydanticCodec, model)
    if is_dataclass(kind) or issubclass(kind, msgspec.Struct):
        return _cached(ModelCodec, model)
    if any(base.__module__.startswith("pydantic.") for base in kind.__mro__):
        raise _old_pydantic(kind)
    is_named_tuple = issubclass(kind, tuple) and hasattr(kind, "_fields")
    is_standard = kind in STANDARD_TYPES or kind.__module__ in STANDARD_MODULES
    if is_standard or issubclass(kind, Enum) or is_named_tuple or _is_typed_dict(kind):
        return _cached(PydanticCodec if _has_pydantic_model(model) else ModelCodec, model)
    raise BadRequest(f"values={kind.__name__}: must be {ALLOWED}")


def _is_typed_dict(kind: type) -> bool:
    """Unlike ``typing.is_typeddict``, this also recognizes the class of ``typing_extensions``."""
    return issubclass(kind, dict) and hasattr(kind, "__required_keys__")


def _has_pydantic_model(model: Any) -> bool:
    """Return whether a type such as ``dict[str, list[Line]]`` contains a pydantic model."""
    return hasattr(model, "__pydantic_validator__") or any(
        map(_has_pydantic_model, get_args(model))
    )


# Cached because applications call ``client.table`` for each request, and a codec is slow to build.
@lru_cache(maxsize=256)
def _cached(codec_class: type[ModelCodec], model: Any) -> ModelCodec:
    try:
        return codec_class(model)
    except (TypeError, NameError) as error:  # An annotation is unsupported or undefined.
        raise BadRequest(
            f"values={model.__name__}: the class cannot be stored as JSON: {error}. Change the "
            "type annotation that causes this error, or pass a kvorum.Codec"
        ) from error
