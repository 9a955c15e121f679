"""Codecs for model classes: dataclasses, msgspec structs and pydantic models.

Models are stored as JSON, so that ``kvorum.JSON``, HTTP clients and other languages can read them.
pydantic converts its own classes, and msgspec converts the others. pydantic is imported only for a
class that was defined with it, so it is not a dependency.
"""

from __future__ import annotations

from dataclasses import is_dataclass
from functools import lru_cache, partial
from typing import Any, Final, get_origin

import msgspec

from kvorum.client.arguments import JSON, Codec
from kvorum.errors import BadRequest
from kvorum.overrides import override

# The first version that can read a field by its name even if the field has an alias.
PYDANTIC_VERSION_MIN: Final = (2, 11)
# What pydantic writes in place of a ``SecretStr`` or ``SecretBytes``.
SECRET_MASK: Final = b'"**********"'
ALLOWED: Final = (
    "kvorum.TEXT, kvorum.JSON, a kvorum.Codec, or a class that is a dataclass, a msgspec.Struct or "
    "a pydantic model"
)


class ModelCodec(Codec[Any]):
    """Converts the instances of one class to JSON and back, and validates them both ways."""

    __slots__ = ("_class", "_model")

    def __init__(self, model: Any) -> None:
        """``model`` is a class, or a generic class with its arguments, such as ``Page[User]``."""
        self._model = model
        self._class = get_origin(model) or model
        super().__init__(self._validated_json, self._decoder(), JSON.content_type)

    def _decoder(self) -> Any:
        return msgspec.json.Decoder(self._model).decode

    def _json(self, value: Any) -> bytes:
        return msgspec.json.encode(value)

    def _validated_json(self, value: Any) -> bytes:
        name = self._class.__name__
        if not isinstance(value, self._class):
            raise BadRequest(
                f"with values={name}, a value must be an instance of {name}, not "
                f"{type(value).__name__}"
            )
        data = self._json(value)
        # Most classes do not check the types of their fields. Without this check, one mistaken
        # write would make every later read of the key fail.
        try:
            self.decode(data)
        except Exception as error:  # The class's own validators may raise anything.
            raise BadRequest(
                f"the value is not a valid {name}, so it could not be read back: {error}"
            ) from error
        return data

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

    __slots__ = ("_adapter",)

    @override
    def _decoder(self) -> Any:
        import pydantic

        if tuple(map(int, pydantic.VERSION.split(".")[:2])) < PYDANTIC_VERSION_MIN:
            raise _old_pydantic(self._class)
        self._adapter: pydantic.TypeAdapter[Any] = pydantic.TypeAdapter(self._model)
        return partial(self._adapter.validate_json, by_alias=True, by_name=True)

    @override
    def _json(self, value: Any) -> bytes:
        adapter = self._adapter
        data = adapter.dump_json(value, by_alias=False, round_trip=True, warnings=False)
        if SECRET_MASK in data and (
            adapter.dump_python(self.decode(data)) != adapter.dump_python(value)
        ):
            raise BadRequest(
                f"pydantic replaces the secret fields of {self._class.__name__} with asterisks, "
                "so their values would be lost. To store the values, add a field_serializer "
                "that returns get_secret_value()"
            )
        return data


def _old_pydantic(model: type) -> BadRequest:
    return BadRequest(
        f"values={model.__name__} needs a model of pydantic 2.11 or newer: upgrade pydantic, or "
        "pass a kvorum.Codec"
    )


def model_codec(model: Any) -> Codec[Any]:
    """Return the codec for a model class. Raises ``BadRequest`` for anything else."""
    kind = get_origin(model) or model
    if not isinstance(kind, type):
        raise BadRequest(f"values= must be {ALLOWED}, not an instance of {type(model).__name__}")
    if hasattr(kind, "__pydantic_validator__"):
        return _cached(PydanticCodec, model)
    if is_dataclass(kind) or issubclass(kind, msgspec.Struct):
        return _cached(ModelCodec, model)
    if any(base.__module__.startswith("pydantic.") for base in kind.__mro__):
        raise _old_pydantic(kind)
    raise BadRequest(f"values={kind.__name__}: must be {ALLOWED}")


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
