"""No error prints a secret, wherever the user has put it."""

import pytest

import kvorum
from kvorum.cli.framework.registry import NAMES, Command
from kvorum.client.net.credentials import pem_of
from kvorum.errors import without_secrets
from tests.support import command_line

KEY = "r6ldofyq-T0pSecret_abcdefgh"
URL = f"kvorum://shop.1:{KEY}@127.0.0.1:1/?ca=MAA"
PRIVATE_KEY = pem_of(b"private" * 20, "PRIVATE KEY")


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        (URL, "kvorum://shop.1:...@127.0.0.1:1/?ca=MAA"),
        (f"/data/kvorum:/shop.1:{KEY}@a:1", "/data/kvorum:/shop.1:...@a:1"),
        (f"kvorum://shop.1:{KEY[:9]}", "kvorum://shop.1:..."),
        (f"kvorum://shop.1:{KEY[:9]}\n  {KEY[9:]}@a", "kvorum://shop.1:...@a"),
        (f"no command shop.1:{KEY}", "no command shop.1:..."),
        (f"cluster.pem:{KEY}", "cluster.pem:..."),
        ("mysql://root:hunter2@db/kv", "mysql://root:...@db/kv"),
        (PRIVATE_KEY + ": too long", "-----BEGIN PRIVATE KEY-----...\n: too long"),
        (PRIVATE_KEY[:80], "-----BEGIN PRIVATE KEY-----..."),
    ],
)
def test_secret_is_removed_from_a_message(text, shown):
    assert without_secrets(text) == shown


@pytest.mark.parametrize(
    "text",
    [
        "kvorum://10.0.0.1:7401/?ca=MAA",
        "mysql://USER:PASSWORD@HOST:PORT",
        "no key 'user:1:ann@example.com'",
        "https://example.com:8443/@ann",
    ],
)
def test_other_text_is_left_alone(text):
    assert without_secrets(text) == text


@pytest.mark.parametrize("name", [name for name in NAMES if isinstance(NAMES[name], Command)])
def test_usage_error_does_not_repeat_a_connection_url(name):
    # The last option is invalid, so that the command never runs.
    for words in ([URL] * 9, [f"--{URL}"], [f"--nodes{URL}", "--json"]):
        result = command_line.kvorum(*name.split(), *words, "--no-such-option")
        assert (result.code, KEY in result.out + result.err) == (2, False)


@pytest.mark.parametrize(
    "words", [[URL], ["user", URL], ["status", URL], ["backup", "list", URL], ["inspect", URL]]
)
def test_stray_connection_url_is_not_repeated(words):
    result = command_line.kvorum(*words)
    assert (result.code, KEY in result.out + result.err) == (2, False)


@pytest.mark.parametrize(("setting", "secret"), [(URL, KEY), (PRIVATE_KEY, PRIVATE_KEY[30:50])])
def test_secret_in_place_of_the_cluster_file_is_not_repeated(monkeypatch, setting, secret):
    with pytest.raises(kvorum.KvorumError) as raised:
        kvorum.connect("127.0.0.1:1", secure=setting)
    assert secret not in repr(raised.value)
    monkeypatch.setenv("KVORUM_SECURE", setting)
    result = command_line.kvorum("get", "k", "--nodes", "127.0.0.1:1")
    assert (result.code, secret in result.err) == (2, False)
    assert "KVORUM_SECURE" in result.err
