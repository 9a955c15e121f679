"""``kvorum trigger`` and ``kvorum dead-letters`` with a simulated cluster."""

import json
import sys

import pytest

import kvorum
from kvorum.cli.data import trigger as trigger_command
from kvorum.triggers.targets.signature import signing_keys
from tests.support.command_line import kvorum as command
from tests.support.mentions import assert_mentions

HANDLERS = """
import signal, time
import kvorum
UPPER = kvorum.Codec(str.encode, lambda data: data.decode().upper())
def show(change):
    print(change.key, change.value)
def fail(change):
    raise ValueError("broken")
def terminate(change):
    signal.raise_signal(signal.SIGTERM)
    time.sleep(0.2)  # Another thread passes the signal on.
"""


@pytest.fixture(autouse=True)
def _modules(tmp_path, monkeypatch):
    (tmp_path / "trigger_handlers.py").write_text(HANDLERS)
    (tmp_path / "trigger_broken.py").write_text("import os\nos.environ['NO_SUCH_VARIABLE']\n")
    (tmp_path / "short.key").write_text("short\n")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", sys.path[:])
    yield
    sys.modules.pop("trigger_handlers", None)


@pytest.mark.long
def test_dead_letters_are_listed_retried_and_discarded(cluster):
    with kvorum.connect() as client:
        client.create_table("mails", resolution="atomic")
        client.table("mails").set_many({"ann": b"hi", "ben": b"ho"})
    trigger = ["trigger", "send", "--table", "mails", "--until-idle", "--call"]
    which = ["--table", "mails", "--name", "send"]

    failed = command(*trigger, "trigger_handlers:fail")
    assert failed.code == 1
    heading, summary = failed.out.splitlines()
    assert_mentions(heading, "send", "mails", "at least once", "each key")
    assert summary == "changes handled: 0; dead letters: 2"
    assert 'raise ValueError("broken")' in failed.err
    lines = command("dead-letters", "list", *which, "--json").out.splitlines()
    ids = {letter["key"]["text"]: letter["id"] for letter in map(json.loads, lines)}

    assert "no dead letter with" in command("dead-letters", "retry", *which, "--id", "x").err
    command("dead-letters", "retry", *which, "--id", ids["ann"])
    assert "\tann\t\tqueued\tValueError: broken" in command("dead-letters", "list", *which).out
    retried = command(*trigger, "trigger_handlers:show", "--values", "trigger_handlers:UPPER")
    assert retried.out.splitlines()[1:] == ["ann HI", "changes handled: 1; dead letters: 0"]
    assert retried.code == 0  # The remaining dead letter is from an earlier run.

    assert "nothing was discarded" in command("dead-letters", "discard", *which).err
    assert command("dead-letters", "discard", *which, "--yes").out == "discarded 1 dead letter\n"
    assert "has no dead letters" in command("dead-letters", "list", *which).err
    assert "no trigger named sned" in command("dead-letters", "list", *which[:3], "sned").err


@pytest.mark.long
@pytest.mark.parametrize("table", ["atomic", "lww"])
def test_run_until_idle_fails_if_a_change_becomes_a_dead_letter(cluster, table):
    with kvorum.connect() as client:
        client.create_table(table, resolution=table)
        client.table(table)["ann"] = b"hi"
    trigger = ["trigger", "send", "-t", table, "--until-idle", "--call", "trigger_handlers:fail"]
    result = command(*trigger, "--json")
    assert result.code == 1
    assert json.loads(result.out.splitlines()[-1]) == {"handled": 0, "dead_letters": 1}
    assert_mentions(result.err, f"dead-letters list --table {table} --name send")
    assert command(*trigger).code == 0
    command("dead-letters", "retry", "--table", table, "--name", "send")
    assert command(*trigger).code == 1


@pytest.mark.parametrize(("options", "code"), [(["--until-idle"], 1), ([], 0)])
def test_signal_is_a_failure_only_for_a_run_until_idle(cluster, options, code):
    with kvorum.connect() as client:
        client.create_table("letters", resolution="atomic")
        client.table("letters").set_many({"ann": b"1", "ben": b"2"})
    result = command(
        "trigger", f"t{code}", "-t", "letters", "--call=trigger_handlers:terminate", *options
    )
    assert result.code == code
    assert result.out.splitlines()[-1] == "changes handled: 1; dead letters: 0"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("t", "--call MODULE:FUNCTION or --url URL"),
        ("a/b --call trigger_handlers:show", "the name of a trigger"),
        ("t --call trigger_handlers.py:show", "such as shop.search:index"),
        ("t --call trigger_handlers", "such as shop.search:index"),
        ("t --call trigger_missing:show", "set PYTHONPATH"),
        ("t --call trigger_broken:show", 'trigger_broken.py", line 2'),
        ("t --call trigger_handlers:shwo", "does not define shwo"),
        ("t --call trigger_handlers:UPPER", "must be a function"),
        ("t --call trigger_handlers:show --format lambda", "show(event, context)"),
        ("t --call trigger_handlers:show --values yaml", "json, text, bytes"),
        ("t --call trigger_handlers:show --retry-for always", "forever"),
        ("t --call trigger_handlers:show --retry-for 1h --on-failure wait", "omit --retry-for"),
        ("t --call trigger_handlers:show --filter {}", "--format lambda"),
        ("t --call trigger_handlers:show --format lambda --filter INSERT", "INSERT"),
        ("t --url http://127.0.0.1/hook --format lambda", "/functions/FUNCTION/invocations"),
        ("t --url http://127.0.0.1/ --format lambda --secret-file short.key", "only to a webhook"),
        ("t --url http://127.0.0.1/ --format lambda --filter INSERT", "INSERT"),
        ("t --url http://127.0.0.1/", "needs --secret-file"),
        ("t --url 127.0.0.1/hook --secret-file short.key", "must begin with http"),
        ("t --url http://127.0.0.1/ --secret-file no.key", "No such file"),
        ("t --url http://127.0.0.1/ --secret-file short.key", "at least 16 bytes"),
    ],
)
def test_bad_input_is_reported_before_connecting(arguments, message):
    result = command("trigger", "--table", "mails", *arguments.split())
    assert result.code == 2
    assert message in result.err


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_secret_file_may_have_a_byte_order_mark(tmp_path, monkeypatch, encoding):
    secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
    (file := tmp_path / "hook.key").write_text(f"{secret}\r\n", encoding)
    monkeypatch.setattr(trigger_command, "WebhookTarget", lambda url, keys, *_: keys)
    options = trigger_command.TargetOptions(url="http://127.0.0.1/", secret_file=str(file))
    keys = trigger_command._target(options)(None)
    assert {*signing_keys(secret), *signing_keys(file.read_bytes())} == set(keys)
