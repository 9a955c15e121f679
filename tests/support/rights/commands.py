"""The commands. They run in this process, in a temporary directory."""

import subprocess
from functools import partial
from inspect import signature
from itertools import count
from pathlib import Path

from kvorum.cli.framework.registry import NAMES, Command
from kvorum.wire.messages.consumers import ConsumerOpen
from tests.support.command_line import CommandResult, kvorum
from tests.support.processes.cluster import KVORUM
from tests.support.rights.case import Case, Need, Response, Result
from tests.support.rights.teams import disposable, with_record

# The commands that connect to a cluster. For two others, --nodes is a number.
REGISTERED = {
    f"kvorum {name}"
    for name, command in NAMES.items()
    if isinstance(command, Command) and "nodes" in signature(command.load()).parameters
} - {"kvorum up", "kvorum evaluate"}
_numbers = count()


def _in_own_process(*words):
    done = subprocess.run([*KVORUM, *words], capture_output=True, text=True)
    return CommandResult(done.returncode, done.stdout, done.stderr)


def _run(user, line):
    # The load generator of ``kvorum bench`` would leave a process of multiprocessing behind.
    run = _in_own_process if line.startswith("bench") else partial(kvorum, stdin=b"w\n")
    result = run(*line.split(), "--nodes", user.url)
    output = (result.out + result.err).encode()
    if result.code == 0:
        return Response(Result.SERVED, output)
    is_denied = b"is not allowed to" in output or b"requires credentials" in output
    return Response(Result.DENIED if is_denied and result.code == 1 else Result.FAILED, output)


def _command(name, need, arguments="", **options):
    """Return a case by its name. In ``arguments``, {table}, {given} and {new} are replaced."""

    def call(user, table, given):
        words = arguments.format(table=table.name, given=given, new=f"new{next(_numbers)}")
        return _run(user, f"{name.partition(' (')[0]} {words}")

    return {f"kvorum {name}": Case(need, call, **options)}


def _for_both(name, need, arguments, **options):
    """Return the cases for a native and for a DynamoDB table."""
    return {
        **_command(name, need, arguments, **options),
        **_command(f"{name} (items)", need, arguments, is_for_dynamodb=True, **options),
    }


def _input_file(root, table):
    is_dynamodb = table.name == "dynamodb.shop.orders"
    line = '{"Item": {"id": {"S": "w"}, "at": {"S": "1"}}}'
    Path("in.jsonl").write_text(line if is_dynamodb else '{"key": "w", "value": "1"}')


def _consumer(root, table):
    root.send(ConsumerOpen(1, table.id, "other", True))


def _backup(root, table):
    if not Path("backups").exists():
        assert _run(root, "backup backups").result is Result.SERVED


def _user(root, table):
    name = f"user{next(_numbers)}"
    root.client.change_user(name, "add")
    return name


TABLE, EARLY = "--table {table}", {"fails": True, "fails_early": True}
_CASES = [
    _command("get", Need.READ, f"k {TABLE}"),
    _command("get (item)", Need.READ, f"k --sort-key 1 {TABLE}", is_for_dynamodb=True),
    _command("put", Need.WRITE, f"w 1 {TABLE}"),
    _command("delete", Need.WRITE, f"w {TABLE}", given=with_record),
    _command("delete (prefix)", Need.WRITE, f"--prefix w --yes {TABLE}", given=with_record),
    _command("delete (standard input)", Need.WRITE, f"--stdin --yes {TABLE}", given=with_record),
    _command("add", Need.WRITE, f"w 1 {TABLE}", given=with_record),
    _command("touch", Need.WRITE, f"w --ttl 600 {TABLE}", given=with_record),
    _for_both("keys", Need.READ, TABLE),
    _for_both("range", Need.READ, f"k {TABLE}"),
    _for_both("export", Need.READ, TABLE),
    _for_both("import", Need.WRITE, f"in.jsonl {TABLE}", given=_input_file),
    _command("table create", Need.ADMIN, "{given}", given=lambda root, table: table.new_name()),
    _command("table list", Need.LOGIN),
    _for_both("table show", Need.READ, "{table}"),
    _for_both("table set", Need.ADMIN, "{table} --limit 0/s"),
    _for_both("table drop", Need.ADMIN, "{given} --yes", given=disposable),
    _command("explain", Need.READ, f"k {TABLE}"),
    _command("trace get", Need.READ, f"k {TABLE}"),
    _command("trace put", Need.WRITE, f"w 1 {TABLE}"),
    _command("watch", Need.READ, f"--name watcher --timeout 0.1 {TABLE}"),
    _for_both("trigger", Need.READ, f"print --call builtins:repr --until-idle {TABLE}"),
    _command("consumer list", Need.LOGIN),
    _command("consumer list (one table)", Need.READ, TABLE),
    _command("consumer drop", Need.READ, f"other --yes {TABLE}", given=_consumer),
    _command("dead-letters list", Need.READ, f"--name mail --json {TABLE}"),
    _command("dead-letters retry", Need.READ, f"--name mail {TABLE}"),
    _command("dead-letters discard", Need.READ, f"--name mail --yes {TABLE}"),
    _command("bench", Need.CLUSTER, "--seconds 0.1 --keys 1 --connections 1 --pipeline 1"),
    _command("status", Need.MONITOR),
    # It is never safe to restart the only node.
    _command("status (check)", Need.MONITOR, "--check", fails=True),
    _command("region list", Need.MONITOR),
    _command("plan", Need.MONITOR, "--join b=127.0.0.1:1"),
    _command("topology", Need.LOGIN),
    _command("top", Need.CLUSTER, "--seconds 0.1"),
    _command("backup", Need.CLUSTER, "{new}"),
    _command("restore", Need.CLUSTER, "backups --table shop --as {new}", given=_backup),
    _command(
        "undo", Need.CLUSTER, "backups --since 1min --table shop --yes", given=_backup, **EARLY
    ),
    _command("user add", Need.CLUSTER, "{new}"),
    _command("user list", Need.CLUSTER),
    _command("user set", Need.CLUSTER, "{given} --monitor", given=_user),
    _command("user key", Need.CLUSTER, "{given} --new", given=_user),
    _command("user remove", Need.CLUSTER, "{given}", given=_user),
    _command("aside list", Need.CLUSTER),
    _command("aside export", Need.CLUSTER, "{new}"),
    _command("aside restore", Need.CLUSTER, f"k {TABLE}", fails=True),
    _command("aside discard", Need.CLUSTER, "--all --yes"),
    # Without a warning to clear, this only reads the status.
    _command("clear-rollback", Need.MONITOR, "a"),
    _command("set-node", Need.CLUSTER, "a --zone {new}"),
    # Without replicas to move, this only reads the topology. ``SpreadQuery`` has its own case.
    _command("spread", Need.LOGIN),
    _command("leave", Need.CLUSTER, "a", **EARLY),
    _command("remove", Need.CLUSTER, "a", **EARLY),
    _command("region promote", Need.CLUSTER, "west", **EARLY),
    _command("region failover", Need.CLUSTER, "west --yes", **EARLY),
    _command("region remove", Need.CLUSTER, "west --yes", **EARLY),
    _command("region split", Need.CLUSTER, "west --yes", **EARLY),
]
CASES = {name: case for cases in _CASES for name, case in cases.items()}
