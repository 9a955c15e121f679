"""Parsing of connection URLs and CA files: addresses, TLS, trusted certificates and credentials."""

from pathlib import Path

import pytest

from kvorum.client.net.addresses import Address
from kvorum.client.net.credentials import (
    ConnectionConfig,
    blocks_in,
    format_connection_url,
    pem_of,
    read_ca,
    read_connection_config,
)
from kvorum.errors import BadRequest, KvorumError, SettingsInvalid
from kvorum.server.tls.certificates import new_cluster

# The Base64 encoding of these bytes contains both + and /.
CA = b"\x30\x82\x01\x02" + bytes(range(256)) + b"\xfb\xff"
KEY = "r6ldofyq0-_" + 16 * "K"


def test_connection_url_preserves_all_its_parts_when_parsed() -> None:
    url = format_connection_url("a:1,[::1]:2", CA)
    expected = ConnectionConfig([Address("a", 1), Address("::1", 2)], True, CA)
    assert (
        read_connection_config(url)
        == read_connection_config([url])
        == read_connection_config(f'"{url}"\r')
        == expected
    )
    assert read_connection_config(
        format_connection_url("a:1", CA, "shop.1", KEY)
    ) == ConnectionConfig([Address("a", 1)], True, CA, "shop.1", KEY)
    assert read_connection_config("kvorum://a:1") == ConnectionConfig([Address("a", 1)], True, b"")


def test_ca_file_enables_tls_for_plain_addresses(tmp_path: Path) -> None:
    file = tmp_path / "ca.pem"
    file.write_text("a remark\n" + pem_of(CA) + pem_of(b"\x04\x04next"))
    assert read_connection_config("a:1", str(file)) == ConnectionConfig(
        [Address("a", 1)], True, CA + b"\x04\x04next"
    )
    assert read_connection_config("a:1") == ConnectionConfig([Address("a", 1)])
    file.write_text("nothing")
    with pytest.raises(SettingsInvalid, match="has no certificate: use the"):
        read_connection_config("a:1", str(file))
    with pytest.raises(SettingsInvalid, match="No such file"):
        read_connection_config("a:1", str(tmp_path / "b.pem"))


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        (["a:1", "kvorum://b:1"], "cannot be combined"),
        ("a:1,kvorum://b:1", "without kvorum://"),
        ("kvorum://a:1/?ca=MII*", "damaged"),
        ("kvorum://a:1/?cert=MIIB", "must end after"),
        ("kvorum://:secret@a:1/", "NAME:KEY"),
        ("kvorum://name:secret@a:1/", "copied"),
        (f"kvorum://name:{KEY}@a:x/", "the port"),
        ("kvorum://name:secret", "copied"),
        ("name:secret@a:1/?ca=MIIB", "kvorum://"),
        ("a:1/?ca=MIIB", "kvorum://"),
        ("name:secret@a:1", "kvorum://"),
        ("b:1,http://name:secret@a:1", "without http://"),
    ],
)
def test_error_for_an_invalid_url_does_not_reveal_the_secret(
    given: str | list[str], expected: str
) -> None:
    with pytest.raises(BadRequest, match=expected) as refused:
        read_connection_config(given)
    assert "secret" not in str(refused.value)


def parse_or_error(given: str, file: Path | None = None) -> ConnectionConfig | str:
    """Return the parsed connection settings, or the error message if parsing fails."""
    try:
        config = read_connection_config(given, str(file or ""))
        if config.ca:
            config.trust()
        return config
    except KvorumError as refused:
        return str(refused)


def test_error_for_a_truncated_url_says_that_it_was_copied_incompletely() -> None:
    [ca] = blocks_in(new_cluster().encode().decode())
    url = format_connection_url("a:1,b:2", ca, "shop.1", KEY)
    for length in range(url.index(KEY), len(url)):
        read = parse_or_error(url[:length])
        if isinstance(read, str):
            assert "check that it was copied completely" in read
            assert KEY[:4] not in read
        else:  # A URL without a CA is valid, because the system may trust the nodes' CA.
            assert not read.ca
            assert length <= url.index("?")


def test_wrapped_url_is_refused_without_revealing_its_key() -> None:
    url = format_connection_url("a:1,b:2", CA, "shop.1", KEY)
    for text in (
        "\r\n".join(url[start : start + 60] for start in range(0, len(url), 60)),
        "\n  ".join(url[start : start + 7] for start in range(0, len(url), 7)),
        url.replace("?ca=MII", "?ca=MII "),
    ):
        with pytest.raises(BadRequest, match="copied completely") as refused:
            read_connection_config(text)
        assert KEY[:4] not in str(refused.value)
    for text in (f"<{url}>\n", f'"{url}'):
        with pytest.raises(BadRequest, match="must begin with kvorum://") as refused:
            read_connection_config(text)
        assert KEY[:4] not in str(refused.value)
    assert read_connection_config(url.replace(",", " , ")) == read_connection_config(url)


def test_ca_file_is_parsed_despite_changed_whitespace_and_encoding(tmp_path: Path) -> None:
    file, text = tmp_path / "ca.pem", pem_of(CA) + pem_of(CA[:-1] + b"x")
    for copied in (
        text.replace("\n", "\r\n").encode(),
        text.encode("utf-8-sig"),
        f"Zürich\n{text}".encode("cp1252"),
        text.replace("\n", "\n    ").encode("utf-16"),
        f'"{text}"'.encode(),
    ):
        file.write_bytes(copied)
        assert read_connection_config("a:1", str(file)).ca == CA + CA[:-1] + b"x"


def test_reformatted_pem_file_is_refused(tmp_path: Path) -> None:
    file, text = tmp_path / "ca.pem", pem_of(CA) + pem_of(CA[:-1] + b"x")
    for copied in (
        text.replace("\n", "\\n"),
        text.replace("\n", " "),
        text[:-2],
        text[: text.rindex("-----END")],
        text[1:],
        text + pem_of(b"too short", "KVORUM USERS KEY"),
    ):
        file.write_text(copied)
        with pytest.raises(SettingsInvalid, match=r"ca\.pem .*copied completely"):
            read_connection_config("a:1", str(file))


def test_certificate_that_lacks_a_line_is_not_passed_on_to_clients(tmp_path: Path) -> None:
    file, lines = tmp_path / "ca.pem", pem_of(CA).splitlines(keepends=True)
    for missing in range(2, len(lines) - 1):
        file.write_text("".join(lines[:missing] + lines[missing + 1 :]))
        with pytest.raises(SettingsInvalid, match=r"ca\.pem .*copied completely"):
            read_ca(str(file))


@pytest.mark.long
def test_error_for_a_truncated_pem_file_says_that_it_was_copied_incompletely(
    tmp_path: Path,
) -> None:
    file = tmp_path / "cluster.pem"
    complete = new_cluster().encode().decode()
    file.write_text(complete)
    owner = read_connection_config("a:1", str(file))
    other_blocks = complete.index("-----BEGIN PRIVATE")
    for start, end in [(0, end) for end in range(1, len(complete))] + [
        (start, len(complete)) for start in range(1, other_blocks)
    ]:
        file.write_text(complete[start:end])
        read = parse_or_error("a:1", file)
        if isinstance(read, str):
            assert (
                "check that it was copied completely" in read or "CERT" not in complete[start:end]
            )
        elif "PRIVATE" in complete[start:end]:
            assert read == owner
        else:  # A file that contains only the CA is a valid ca.pem.
            assert (read.ca, read.key) == (owner.ca, "")
