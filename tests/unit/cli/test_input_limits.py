"""Commands refuse huge or endless input, and report parameters that no template knows."""

import errno
import io
from itertools import repeat

import pytest

from kvorum.base.bounded_input import CHUNK_BYTES, read_stream
from kvorum.cli.framework.output import out
from kvorum.cli.main import run
from kvorum.dynamodb.seeds import documents
from kvorum.dynamodb.seeds.loading import read_seeds
from kvorum.errors import CommandFailed, SettingsInvalid
from kvorum.importer import readers
from tests.support.mentions import assert_mentions


class Endless(io.RawIOBase):
    def readable(self):
        return True

    def readinto(self, buffer):
        buffer[:] = b"x" * len(buffer)
        return len(buffer)


def test_stream_is_read_up_to_exactly_its_limit():
    limit = 2 * CHUNK_BYTES
    assert read_stream(io.BytesIO(bytes(limit)), limit) == bytes(limit)
    for stream in (io.BytesIO(bytes(limit + 1)), Endless()):
        with pytest.raises(OSError, match="2 MiB") as caught:
            read_stream(stream, limit)
        assert caught.value.errno == errno.EFBIG


@pytest.mark.long
@pytest.mark.parametrize(
    "command",
    ["put k --nodes 127.0.0.1:1 --file", "settings --config", "secure ca", "simulate --plan"],
)
def test_huge_file_is_refused_with_its_name_and_the_limit(command, tmp_path, capsys):
    with open(tmp_path / "dump", "wb") as file:
        file.truncate(1 << 30)
    assert run([*command.split(), file.name]) == 2
    assert_mentions(capsys.readouterr().err, "dump", "MiB")


@pytest.mark.parametrize("length", range(6, 18))
def test_line_longer_than_one_read_stays_whole(monkeypatch, length):
    monkeypatch.setattr(readers, "READ_CHARACTERS", 8)
    lines = ["x" * length + "\n", "y" * length]
    assert list(readers.lines_of(io.BytesIO("".join(lines).encode()), "")) == lines


def test_endless_line_and_endless_document_are_refused(monkeypatch):
    with pytest.raises(CommandFailed, match="3 MiB"):
        next(readers.lines_of(Endless(), "", 3 << 20))
    monkeypatch.setattr(readers, "LINE_MAX", 1000)
    assert len(list(readers.read_documents(iter(["{\n", "}\n"] * 500), None))) == 500
    with pytest.raises(CommandFailed, match="line 1 "):
        next(readers.read_documents(repeat('{"a":\n'), None))


def resources(name):
    return f"{{T: {{Type: 'AWS::Serverless::SimpleTable', Properties: {{TableName: {name}}}}}}}"


@pytest.mark.parametrize(
    ("first", "level", "end"),
    [
        ("Metadata:\n  l0: &l0 x", "&lN [*lP, *lP]", f"Resources: {resources('t')}"),
        ("Metadata:\n  l0: &l0 {a: b}", "&lN {<<: [*lP, *lP]}", f"Resources: {resources('t')}"),
        (
            "Conditions:\n  l0: true",
            "!And [!Condition lP, !Condition lP]",
            f"Resources: {resources('!If [lN, a, b]')}",
        ),
        (
            "custom:\n  l0: x",
            "${self:custom.lP}${self:custom.lP}",
            "resources:\n  Resources: " + resources("'${self:custom.lN}'"),
        ),
    ],
    ids=["aliases", "merge keys", "conditions", "variables"],
)
def test_template_that_expands_exponentially_is_refused(tmp_path, monkeypatch, first, level, end):
    monkeypatch.setattr(documents, "EXPANDED_VALUES_MAX", 10_000)

    def read(levels):
        lines = [
            f"  lN: {level}".replace("lN", f"l{n + 1}").replace("lP", f"l{n}")
            for n in range(levels)
        ]
        file = tmp_path / "template.yaml"
        file.write_text("\n".join([first, *lines, end.replace("lN", f"l{levels}")]))
        return read_seeds(file, out)

    assert len(read(4)) == 1
    with pytest.raises(SettingsInvalid, match="10,000 values"):
        read(40)


def test_only_a_parameter_that_no_template_knows_gets_a_warning(tmp_path, capsys):
    declared = "Parameters: {Stage: {Default: dev}, Unused: {}}"
    (tmp_path / "a.yaml").write_text(f"{declared}\nResources: {resources('!Ref Stage')}")
    (tmp_path / "b.yaml").write_text(f"Resources: {resources('!Ref AWS::StackName')}")
    read_seeds(tmp_path, out, {"stage": "test", "Unused": "1", "AWS::StackName": "shop"})
    (warning,) = capsys.readouterr().err.splitlines()
    assert_mentions(warning, "stage", "AWS::StackName, Stage, Unused")
