"""The formats of version 1 are still decoded and encoded exactly as before."""

import typing

import msgspec
import pytest

from kvorum.wire.messages.union import CONTROL_TYPES
from tests.golden import kept, make
from tests.golden.reading import payload_of, read
from tests.golden.samples import CONTROL_MESSAGES, HANDSHAKE, samples

INDEX = kept.load_index()
SAMPLES = samples()


def needs_fake_replica(name: str) -> bool:
    """The compiled build decodes batches only for a real replica, as in ``link/replica-*``."""
    return name.startswith("link/") and "asked" in INDEX[name]


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=pytest.mark.pure) if needs_fake_replica(name) else name
        for name in INDEX
    ],
)
def test_stored_sample_decodes_to_the_same_fields(name: str) -> None:
    assert without_newer_fields(read(name, kept.load(name)), INDEX[name]) == INDEX[name]


def without_newer_fields(decoded: typing.Any, expected: typing.Any) -> typing.Any:
    """Return ``decoded`` without the fields that ``expected`` lacks, at every level of nesting."""
    if isinstance(decoded, dict) and isinstance(expected, dict):
        return {
            field: without_newer_fields(decoded.get(field), expected[field]) for field in expected
        }
    if isinstance(decoded, list) and isinstance(expected, list) and len(decoded) == len(expected):
        return [without_newer_fields(*both) for both in zip(decoded, expected, strict=True)]
    return decoded


@pytest.mark.parametrize("name", SAMPLES)
def test_sample_encodes_to_the_stored_bytes(name: str) -> None:
    assert name in INDEX, "store the sample with: python -m tests.golden.make --add"
    current, stored = SAMPLES[name], kept.load(name)
    if current != stored and name.startswith("message/"):
        # A message may gain fields at its end, but the existing fields must keep their positions.
        fields = msgspec.msgpack.decode(payload_of(stored)[1:])
        assert msgspec.msgpack.decode(payload_of(current)[1:])[: len(fields)] == fields
        assert payload_of(current)[0] == payload_of(stored)[0]
        return
    assert current == stored


def test_each_message_has_a_sample() -> None:
    sampled = {type(message) for message in CONTROL_MESSAGES}
    missing = [message.__name__ for message in CONTROL_TYPES if message not in sampled]
    assert not missing, f"add these to tests/golden/samples.py: {', '.join(missing)}"


def test_every_file_is_in_the_index() -> None:
    kept_files = {path.name for path in (kept.FRAMES / kept.VERSION).glob("*.hex")}
    assert kept_files == {kept.path_of(name).name for name in INDEX}


def test_samples_set_every_message_field_to_a_non_default_value() -> None:
    """A field that has its default value could change position without being noticed."""
    for message in [*HANDSHAKE, *CONTROL_MESSAGES]:
        for field in msgspec.structs.fields(message):
            if field.default is not msgspec.NODEFAULT:
                assert getattr(message, field.name) != field.default, (message, field.name)


def test_sample_generator_refuses_to_change_a_stored_sample(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    assert make.main([]) == 0
    assert f"{len(SAMPLES)} samples, 0 not stored yet" in capsys.readouterr().out
    name = "record/first"
    before = kept.load(name)
    monkeypatch.setattr(make, "samples", lambda: {**SAMPLES, name: before + b"!"})
    assert make.main(["--add"]) == 1
    assert f"differ from the current encoding: {name}" in capsys.readouterr().out
    assert kept.load(name) == before
