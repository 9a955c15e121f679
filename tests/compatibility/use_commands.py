"""Runs every command and option of the last release against a running cluster."""

import json
from collections.abc import Iterator
from typing import Any

from tests.compatibility.command_line import CommandLine
from tests.compatibility.interface import Promises
from tests.support.processes.cluster import RunningCluster

NOT_FOUND, SIBLINGS, IN_USE = 3, 5, 6


def use_commands(shell: CommandLine, cluster: RunningCluster) -> None:
    """Run the commands on a cluster in which one node runs the last release."""
    nodes = ",".join(cluster.addresses)

    def ask(*words: str, code: int = 0, given: str = "") -> Any:
        """Run a command that talks to the cluster, and return its JSON document."""
        result = shell.run(*words, "--nodes", nodes, "--json", given=given)
        assert result.code == code, (words, result)
        return json.loads(result.stdout) if result.stdout else None

    assert shell.run("--version").stdout.startswith("kvorum ")
    use_tables(shell, nodes, ask)
    use_keys(shell, nodes, ask)
    assert sorted(ask("status", "--counters", "--members")["nodes"]) == ["a", "b", "c"]
    assert shell.run("status", "-N", nodes).code == 0
    ask(
        "bench",
        "--keys",
        "10",
        "--value-bytes",
        "10",
        "--read-share",
        "0.5",
        "--distribution",
        "uniform",
        "--connections",
        "1",
        "--pipeline",
        "1",
        "--processes",
        "1",
        "--seconds",
        "0.1",
        "--table",
        "bench",
        "--durability",
        "none",
        "--keep",
    )
    use_copies_set_aside(shell, ask)
    use_elements_and_seats(ask)
    use_files(shell, nodes, ask)
    use_certificates(shell)
    ask_for_plans(ask)
    ask_for_help(shell)
    use_regions_and_retention(shell, ask)
    use_triggers(shell, nodes, ask)
    use_region_and_node_commands(shell, nodes, ask)
    use_encrypted_backup(shell, ask)
    use_listing_and_undo_options(shell, nodes, ask)
    use_top_and_backup_history(shell, ask)
    use_space_option(shell)
    use_escapes_and_strict_mode(shell, ask)
    use_machine_options(shell, ask)
    use_lifetimes_and_mysql_escapes(shell, ask)
    use_bulk_deletes(shell, nodes, ask)
    use_test_commands(shell)
    use_balancer_and_compare_options(shell)
    use_sloppy_reads(shell, nodes, ask)
    use_move_and_region_options(shell, nodes)
    start_nodes(shell, cluster)


def use_tables(shell: CommandLine, nodes: str, ask: Any) -> None:
    ask(
        "table",
        "create",
        "typed",
        "--r",
        "2",
        "--w",
        "2",
        "--resolution",
        "siblings",
        "--durability",
        "quorum",
        "--sloppy",
        "--ttl",
        "0",
        "--max-siblings",
        "10",
        "--max-record-bytes",
        "100000",
    )
    ask("table", "create", "last", "--resolution", "lww", "--strict")
    ask(
        "table",
        "set",
        "typed",
        "--durability",
        "all",
        "--r",
        "1",
        "--w",
        "1",
        "--sloppy",
        "--ttl",
        "86400",
        "--max-siblings",
        "5",
        "--max-record-bytes",
        "200000",
    )
    ask("table", "set", "typed", "--strict")
    shown = ask("table", "show", "typed")
    assert (shown["r"], shown["max_siblings"], shown["sloppy"]) == (1, 5, False)
    assert {"typed", "last"} < {table["name"] for table in ask("table", "list")}
    short = ("-N", nodes)
    for words in (("create", "other"), ("list",), ("show", "last"), ("set", "last", "--w=2")):
        result = shell.run("table", *words, *short)
        assert result.code == 0, result
    table_id = ask("table", "show", "last")["id"]
    ask("table", "drop", "last", "--id", table_id, "--yes")


def use_keys(shell: CommandLine, nodes: str, ask: Any) -> None:
    typed = ("--table", "typed", "--sort-key", "cart")
    file = shell.folder / "value"
    file.write_text("lamp")
    ask(
        "put",
        "alice",
        "book",
        *typed,
        "--ttl",
        "3600",
        "--content-type",
        "text/plain",
        "--w",
        "2",
        "--durability",
        "one",
        "--sloppy",
        "--retry",
        "--via",
        "--timeout",
        "60",
    )
    ask("put", "alice", "-", *typed, "--blind", given="pen")
    document = ask("get", "alice", *typed, "--r", "2", "--sloppy", "--via", "--timeout", "60")
    assert sorted(value["text"] for value in document["values"]) == ["book", "pen"]
    ask("get", "alice", *typed, "--one", "--strict", code=SIBLINGS)
    ask("put", "alice", "--file", str(file), *typed, "--context", document["context"], "--strict")
    short = ("-t", "typed", "-N", nodes)
    hexadecimal = ("616c696365", "--sort-key", "63617274", "--hex-key", *short)
    assert shell.run("get", *hexadecimal, "--raw").stdout == "lamp"
    assert shell.run("put", *hexadecimal, "-f", str(file)).code == 0
    assert shell.run("explain", *hexadecimal).code == 0
    assert shell.run("trace", "get", *hexadecimal).code == 0
    assert shell.run("trace", "put", hexadecimal[0], "cup", *hexadecimal[1:]).code == 0
    assert ask("explain", "alice", *typed)["owners"]
    ask("trace", "get", "alice", *typed, "--r", "2", "--via", "--timeout", "60")
    context = ask("get", "alice", *typed)["context"]
    ask(
        "trace",
        "put",
        "alice",
        "cup",
        *typed,
        "--context",
        context,
        "--w",
        "2",
        "--via",
        "--timeout",
        "60",
    )
    ask("trace", "put", "alice", "mug", *typed, "--blind")
    context = ask("get", "alice", *typed)["context"]
    ask(
        "delete",
        "alice",
        *typed,
        "--context",
        context,
        "--w",
        "2",
        "--durability",
        "one",
        "--sloppy",
        "--retry",
        "--via",
        "--timeout",
        "60",
    )
    ask("get", "alice", *typed, code=NOT_FOUND)
    assert shell.run("delete", *hexadecimal, "--blind", "--strict").code == 0


def use_copies_set_aside(shell: CommandLine, ask: Any) -> None:
    """Run the ``aside`` commands, on nodes that have no quarantined records."""
    nobody = ("616c", "--hex-key", "--table", "typed", "--sort-key", "63", "--node", "a")
    ask("aside", "list", "--node", "a", "--limit", "5")
    ask("aside", "export", str(shell.folder / "aside"), "--node", "a")
    ask("aside", "restore", *nobody, "--keep", code=NOT_FOUND)
    ask("aside", "discard", *nobody, "--yes", code=NOT_FOUND)
    ask("aside", "discard", "--all", "--node", "a", "--yes")


def use_elements_and_seats(ask: Any) -> None:
    for kind in ("set", "map", "counter", "atomic"):
        ask("table", "create", f"typed-{kind}", "--resolution", kind, "--limit", "1000000/s")
        ask("table", "set", f"typed-{kind}", "--limit", "0/s")
    ask("add", "alice", "vip", "new", "-t", "typed-set", "--sort-key", "x", "--timeout", "60")
    ask("delete", "alice", "new", "-t", "typed-set", "--sort-key", "x", "--r", "2")
    ask("add", "alice", "book=2", "-t", "typed-map")
    ask("put", "alice", "lamp", "--r", "2")
    ask("trace", "put", "alice", "lamp", "--r", "2")
    ask("add", "61", "3", "--hex-key", "-t", "typed-counter")
    seats = ("--table", "typed-atomic")
    ask("put", "12A", "ann", *seats, "--if-absent")
    ask("add", "stock", "5", *seats, "--at-least", "0", "--at-most", "9")
    document = ask("get", "12A", *seats)
    ask("get", "12A", *seats, "--context", document["context"], "--wait", "0.1")
    ask("get", "12A", *seats, "--wait", "0.1")
    ask(
        "touch",
        "alice",
        "--table",
        "default",
        "--sort-key",
        "",
        "--ttl",
        "3600",
        "--w",
        "2",
        "--durability",
        "one",
        "--sloppy",
        "--retry",
        "--via",
        "--timeout",
        "60",
    )
    ask("touch", "616c696365", "--hex-key", "-t", "default", "--strict", "--ttl", "7200")


def use_files(shell: CommandLine, nodes: str, ask: Any) -> None:
    """Write a key's records, list them, export, import, back up and restore them."""
    for day in ("1", "2"):
        ask("put", "pump", f"{day}0", "--sort-key", day, "--ttl", "3600")
    part = ("--from", "1", "--to", "3", "--reverse", "--limit", "1", "--r", "2")
    assert shell.run("range", "pump", "-t", "default", *part, "-N", nodes, "--json").code == 0
    assert shell.run("keys", "-t", "default", "--prefix", "pu", "-N", nodes, "--json").code == 0
    rows, cells = str(shell.folder / "rows"), str(shell.folder / "cells.csv")
    common = ("-t", "default", "--prefix", "pump")
    ask("export", rows, *common, "--format", "jsonl")
    ask("export", cells, *common, "--format", "csv")
    ask("import", rows, "--table", "default", "--format", "jsonl", "--from-start")
    (shell.folder / "cells.csv").write_text("id,day,n,until\npump,3,30,2100-01-31T12:00:00Z\n")
    ask(
        "import",
        cells,
        "--key",
        "id",
        "--sort-key",
        "day",
        "--expires-at",
        "until",
        "--numbers",
        "n",
        "--format",
        "csv",
        "--encoding",
        "utf-8",
    )
    ask("import", cells, "--key", "id", "--value", "n", "--from-start")
    copy = str(shell.folder / "backup")
    ask("backup", copy, "--incomplete")
    assert shell.run("backup", "verify", copy, "--json").code == 0
    ask("restore", copy, "--table", "typed-map", "--as", "restored")


def use_certificates(shell: CommandLine) -> None:
    file, address = str(shell.folder / "cluster.pem"), "127.0.0.1:7401"
    for words in (
        ("init", file),
        ("node", "a", file, "--host", "db1.example", "--days", "30"),
        ("ca", file, "--address", address),
        ("rotate", file, "--keys"),
        ("rotate", file, "--finish"),
    ):
        result = shell.run("secure", *words, "--json")
        assert result.code == 0, (words, result)
    other = str(shell.folder / "other.pem")
    assert shell.run("secure", "init", other, "--ca", file, "--help").code == 0


def ask_for_plans(ask: Any) -> None:
    """Run the commands that show plans and history without changing the cluster."""
    ask("plan", "--join", "d=127.0.0.1:7409", "--zone", "x")
    ask("topology", "--history")


def ask_for_help(shell: CommandLine) -> None:
    """Use ``--help`` to parse the options of commands that are slow or would change the cluster."""
    rights = ("--read", "a", "--write", "b", "--admin", "c", "--monitor", "--limit", "5/s")
    cluster = ("--nodes", "127.0.0.1:7401", "-N", "127.0.0.1:7401", "--json")
    config = ("--config", "settings.toml", "--json")
    for words in (
        ("leave", "b", "--undo", "--fewer-copies", "--no-wait", *cluster),
        ("remove", "b", "--lost", "--fewer-copies", *cluster),
        ("plan", "--leave", "b", *cluster),
        ("topology", "recover", "--without", "b", "--yes", "--write", "file", *cluster),
        (
            "bench-engine",
            "lmdb",
            "--data",
            "x",
            "--records",
            "1000",
            "--value-bytes",
            "9",
            "--seconds",
            "1",
            "--plot",
            "x.svg",
            *config,
        ),
        ("migrate-engine", "x", "--to", "sqlite", *config),
        ("inspect", "x", *config),
        ("settings", *config),
        ("evaluate", "--output", "x", "--only", "6.1", "--seed", "1", "--effort", "1", "--json"),
        *(("evaluate", "--only", part) for part in ("6.2", "6.3", "6.4", "growth")),
        ("watch", "-t", "seats", "--name", "billing", *cluster),
        ("user", "add", "shop", *rights, *cluster),
        ("user", "set", "shop", *rights, "--none", "d", *cluster),
        ("user", "key", "shop", "--new", "--end", "1", *cluster),
        ("user", "list", *cluster),
        ("user", "remove", "shop", *cluster),
        (
            "up",
            "--scale",
            "4",
            "--fewer-copies",
            "--dynamodb",
            "--dynamodb-port",
            "8000",
            "--secure",
        ),
        (
            "serve",
            "--join",
            "127.0.0.1:7401",
            "--listen",
            "127.0.0.1:7402",
            "--zone",
            "x",
            "--weight",
            "2",
            "--cores",
            "2",
            "--dynamodb",
            "127.0.0.1:8000",
            "--secure",
            "x",
            "--certificate",
            "x",
            "--key",
            "x",
            "--audit",
            "x",
        ),
        ("bench", "--distribution", "zipfian"),
        *(
            (command, "--table", "a", *cluster)
            for command in ("touch", "add", "keys", "range", "export", "import", "restore", "watch")
        ),
        *((command, *cluster) for command in ("backup", "topology")),
    ):
        result = shell.run(*words, "--help")
        assert result.code == 0, (words, result)


def use_regions_and_retention(shell: CommandLine, ask: Any) -> None:
    """Use the options for regions, backup retention and reading one's own writes."""
    context = ask("put", "bob", "book")["context"]
    assert ask("get", "bob", "--after", context)["values"][0]["text"] == "book"
    context = ask("put", "lease", "bob", "-t", "typed-atomic", "--ttl", "3600")["context"]
    ask("touch", "lease", "-t", "typed-atomic", "--ttl", "7200", "--context", context)
    folder = str(shell.folder / "backup")
    assert shell.run("backup", "list", folder, "--json").code == 0
    for words in (
        ("up", "--regions", "eu,us", "--cut", "us", "--heal"),
        ("serve", "--region", "us"),
        ("simulate", "--regions"),
        ("evaluate", "--nodes", "10", "--regions", "2"),
        ("watch", "--name", "billing", "--anew"),
        ("backup", folder, "--every", "1h", "--keep", "30d"),
        ("restore", folder, "--at", "2030-01-01 10:00"),
    ):
        result = shell.run(*words, "--help")
        assert result.code == 0, (words, result)


def use_triggers(shell: CommandLine, nodes: str, ask: Any) -> None:
    """Run a trigger, and the commands for its dead letters and its consumer."""
    table = ("--table", "triggered")
    ask("table", "create", "triggered", "--resolution", "lww")
    ask("put", "alice", "book", *table)
    trigger = ("trigger", "ship", *table, "--nodes", nodes, "--json")
    handler = ("--call", "builtins:len", "--format", "change", "--values", "text")
    batches = ("--batch", "--batch-size", "10", "--timeout", "60")
    result = shell.run(*trigger, *handler, *batches, "--anew", "--until-idle")
    assert result.code == 0, result
    letters = (*table, "--name", "ship")
    assert not ask("dead-letters", "list", *letters)
    ask("dead-letters", "retry", *letters)
    ask("dead-letters", "discard", *letters, "--yes")
    (consumer,) = ask("consumer", "list", *table)
    ask("consumer", "drop", consumer["name"], *table, "--yes")
    for words in (
        (*trigger, "--url", "http://127.0.0.1:1", "--secret-file", "x", "--skip-existing"),
        (*trigger, "--format", "lambda"),
        ("dead-letters", "retry", "--id", "1"),
        ("dead-letters", "discard", "--id", "1"),
        ("watch", "--timeout", "1"),
        ("simulate", "--follow"),
    ):
        result = shell.run(*words, "--help")
        assert result.code == 0, (words, result)


def use_region_and_node_commands(shell: CommandLine, nodes: str, ask: Any) -> None:
    """List the regions, and parse the commands that are slow or would change the cluster."""
    ask("region", "list")
    cluster = ("--nodes", nodes, "--json")
    for words in (
        ("region", "promote", "us", *cluster),
        ("region", "failover", "us", "--also-lost", "ap", "--incomplete", "--yes", *cluster),
        ("region", "remove", "us", "--lost", "--incomplete", "--yes", *cluster),
        ("clear-rollback", "a", "--yes", *cluster),
        ("set-node", "a", "--zone", "x", "--weight", "2", *cluster),
        ("status", "--check", "--wait", "1s", *cluster),
        ("restore", "backup", "--only-users", *cluster),
        ("compile", "--jobs", "1", "--json"),
        ("dynamodb", "--listen", "127.0.0.1:8000", "--load", "x", "--data", "x", "--json"),
        ("dynamodb", "--port", "7401", "--admin", "127.0.0.1:7601", "--config", "settings.toml"),
        ("dynamodb", "--allow-insecure-network"),
    ):
        result = shell.run(*words, "--help")
        assert result.code == 0, (words, result)


def use_encrypted_backup(shell: CommandLine, ask: Any) -> None:
    folder, key = str(shell.folder / "encrypted"), str(shell.folder / "backup.key")
    assert shell.run("backup", "keygen", key, "--json").code == 0
    ask("backup", folder, "--key-file", key)
    for command in ("list", "verify"):
        assert shell.run("backup", command, folder, "--key-file", key).code == 0
    table = ("--table", "typed-map", "--as", "decrypted")
    ask("restore", folder, *table, "--key-file", key, "--incomplete")


def use_listing_and_undo_options(shell: CommandLine, nodes: str, ask: Any) -> None:
    """List with a quorum, and parse the options that need a running service or a stream."""
    quorum = ("-t", "default", "--r", "2", "--allow-incomplete")
    assert "pump" in shell.run("keys", *quorum, "--nodes", nodes).stdout
    ask("export", str(shell.folder / "quorum.jsonl"), *quorum)
    undo = (
        "undo",
        "backup",
        "--table",
        "a",
        "--since",
        "2020-01-01 10:00",
        "--nodes",
        nodes,
        "--json",
    )
    for words in (
        (*undo, "--until", "2020-01-01 11:00", "--prefix", "a", "--dry-run", "--key-file", "x"),
        (*undo, "--key", "61", "--sort-key", "62", "--hex-key", "--overwrite", "--yes"),
        ("backup", "backup", "--continuous"),
        ("simulate", "--backups", "--listings", "--feeds", "--continuous"),
        ("trigger", "ship", "--retry-for", "1h", "--filter", "{}"),
        *(("trigger", "ship", "--starting-position", at) for at in ("TRIM_HORIZON", "LATEST")),
        ("dead-letters", "retry", "--force"),
    ):
        result = shell.run(*words, "--help")
        assert result.code == 0, (words, result)


def use_top_and_backup_history(shell: CommandLine, ask: Any) -> None:
    """Run ``top`` and writes without retries, and parse the options that need a backup service."""
    assert len(ask("top", "--seconds", "1", "--limit", "3")["keys"]) <= 3
    ask("put", "carol", "book", "--no-retry")
    ask("touch", "carol", "--ttl", "3600", "--no-retry")
    ask("delete", "carol", "--no-retry")
    ask("get", "carol", code=NOT_FOUND)
    folder = str(shell.folder / "backup")
    ask("restore", folder, "--table", "typed-map", "--as", "unexpired", "--ignore-expiry")
    history = ("backup", "history", folder, "--table", "a", "--key-file", "x", "--json")
    for words in (
        (*history, "--since", "2020-01-01 10:00", "--until", "2020-01-01 11:00"),
        (*history, "--key", "61", "--sort-key", "62", "--hex-key"),
        ("backup", "verify", folder, "--at", "2020-01-01 10:00"),
        ("backup", "accept-loss", folder, "--yes", "--key-file", "x", "--json"),
        ("undo", folder, "--ignore-expiry"),
        ("dynamodb", "--parameter", "Stage=test"),
        ("simulate", "--dynamodb", "--forgetting"),
        ("leave", "b", "--ignore-disk-space"),
        ("evaluate", "--only", "autoscaling"),
    ):
        result = shell.run(*words, "--help")
        assert result.code == 0, (words, result)


def use_space_option(shell: CommandLine) -> None:
    result = shell.run("simulate", "--space", "--help")
    assert result.code == 0, result


def use_escapes_and_strict_mode(shell: CommandLine, ask: Any) -> None:
    """Import quotes that are escaped in each way, and parse the options of slow commands."""
    for escape, cell in (("double", '"a ""b"""'), ("backslash", r'"a \"b\""')):
        file = shell.folder / f"{escape}.csv"
        file.write_text(f"id,text\n{escape},{cell}\n")
        ask("import", str(file), "--key", "id", "--value", "text", "--escape", escape)
        assert ask("get", escape)["values"][0]["text"] == 'a "b"'
    for words in (
        ("dynamodb", "--strict", "--without", "stale-reads"),
        ("simulate", "--scale-durations"),
    ):
        result = shell.run(*words, "--help")
        assert result.code == 0, (words, result)


def use_machine_options(shell: CommandLine, ask: Any) -> None:
    ask("spread", "--dry-run")
    ask("spread", "--no-wait")
    machines = str(shell.folder / "machines.json")
    for words in (
        ("init", machines, "--machine", "m1=127.0.0.1:7401,cores=3"),
        ("status", "--check", "a", "--help"),
        ("leave", "b", "c", "--help"),
        ("simulate", "--machines", "--help"),
    ):
        result = shell.run(*words)
        assert result.code == 0, (words, result)


def use_lifetimes_and_mysql_escapes(shell: CommandLine, ask: Any) -> None:
    ask("add", "bob", "vip", "-t", "typed-set", "--ttl", "3600")
    file = shell.folder / "mysql.csv"
    file.write_text('id,text\nmysql,"a\\\nb"\n')
    ask("import", str(file), "--key", "id", "--value", "text", "--escape", "mysql")
    assert ask("get", "mysql")["values"][0]["text"] == "a\nb"


def use_bulk_deletes(shell: CommandLine, nodes: str, ask: Any) -> None:
    for key in ("old/1", "old/2", "listed"):
        ask("put", key, "x")
    assert ask("delete", "--prefix", "old/", "--yes")["keys"] == 2
    assert ask("delete", "--stdin", "--yes", given="listed\n")["keys"] == 1
    assert ask("status")["nodes"]["a"]["layout"] == "table"
    result = shell.run("remove", "b", "--lost", "--ignore-disk-space", "--help")
    assert result.code == 0, result


def use_test_commands(shell: CommandLine) -> None:
    """Run a command beside a DynamoDB node, and parse the options that need a real test suite."""
    assert shell.run("dynamodb", "run", "--shared-node", "--json", "--", "true").code == 0
    node = ("--load", "x", "--parameter", "Stage=test", "--listen-port", "8000", "--shared-node")
    findings = ("--with", "all", "--accept", "carts short-pages", "--findings", "x", "--json")
    for words in (
        ("dynamodb", "run", *node),
        ("dynamodb", "check", *node, *findings),
        ("trigger", "ship", "--allow-no-result"),
        ("simulate", "--snapshots"),
    ):
        result = shell.run(*words, "--help")
        assert result.code == 0, (words, result)


def use_balancer_and_compare_options(shell: CommandLine) -> None:
    """Create a load balancer's certificate, and parse the options that need other services."""
    file = str(shell.folder / "cluster.pem")
    result = shell.run("secure", "balancer", file, "--host", "db.example", "--days", "30", "--json")
    assert result.code == 0, result
    assert "BEGIN CERTIFICATE" in (shell.folder / "balancer.pem").read_text()
    source = ("--source", "http://127.0.0.1:8000", "--source-profile", "old")
    target = ("--target", "http://127.0.0.1:8001", "--target-profile", "new")
    limits = ("--wait", "1", "--limit", "5", "--json")
    for words in (
        ("dynamodb", "compare", "orders", *source, *target, "--target-table", "copy", *limits),
        ("dynamodb", "check", "--fail-on-unproved"),
        *(("trigger", "ship", "--on-failure", action) for action in ("dead-letter", "wait")),
    ):
        result = shell.run(*words, "--help")
        assert result.code == 0, (words, result)


def use_sloppy_reads(shell: CommandLine, nodes: str, ask: Any) -> None:
    for command, table, option in (
        ("create", "cache", "--sloppy-reads"),
        ("create", "exact", "--strict-reads"),
        ("set", "cache", "--strict-reads"),
        ("set", "exact", "--sloppy-reads"),
    ):
        ask("table", command, table, option)
        assert ask("table", "show", table)["sloppy_reads"] == (option == "--sloppy-reads")
    ask("put", "pump", "forty", "--sort-key", "4", "-t", "cache")
    for option in ("--sloppy", "--strict"):
        assert "forty" in shell.run("range", "pump", "-t", "cache", option, "-N", nodes).stdout


def use_move_and_region_options(shell: CommandLine, nodes: str) -> None:
    """Parse the options that need other services, a further region or an incomplete backup."""
    source = ("--source", "http://127.0.0.1:8000", "--source-profile", "old")
    target = ("--target", "http://127.0.0.1:8001", "--target-profile", "new")
    both = ("orders", *source, *target, "--share", "50", "--json")
    move, compare = ("dynamodb", "move", *both), ("dynamodb", "compare", *both)
    streams = ("--source-streams", source[1], "--target-streams", target[1])
    for words in (
        (*move, *streams, "--machine-credentials", "source", "--dry-run"),
        (*move, "--cut-over", "--watch", "60", "--without-backup", "--overwrite", "--from-start"),
        (*compare, "--machine-credentials", "target", "--repair", "--incomplete"),
        (*compare, "--allow-same-id"),
        ("import", "rows", "--incomplete"),
        ("backup", "verify", "backup", "--incomplete"),
        ("restore", "backup", "--keep-keys"),
        ("undo", "backup", "--skip-conflicts"),
        ("region", "remove", "us", "--also-lost", "ap", "--undo", "--no-wait"),
        ("region", "split", "us", "--incomplete", "--yes", "--nodes", nodes, "-N", nodes, "--json"),
    ):
        result = shell.run(*words, "--help")
        assert result.code == 0, (words, result)


def start_nodes(shell: CommandLine, cluster: RunningCluster) -> None:
    """Start nodes on ports that are in use, so that they exit at once. Only parse slow commands."""
    file, node = str(shell.folder / "topology.json"), cluster.processes["a"]
    config = shell.folder / "settings.toml"
    config.write_text("clients_max = 100\n")
    result = shell.run(
        "init",
        file,
        "--node",
        f"a={node.address},zone=x,weight=2",
        "--n",
        "1",
        "--partitions",
        "8",
        "--r",
        "1",
        "--w",
        "1",
        "--durability",
        "one",
        "--force",
        "--json",
    )
    assert result.code == 0, result
    port = node.address.rpartition(":")[2]
    common = ("--config", str(config), "--data", f"{shell.folder}/data")
    for engine, log in (("lmdb", "--log-json"), ("memory", "--json")):
        result = shell.run(
            "serve",
            "--name",
            "a",
            "--topology",
            file,
            "--engine",
            engine,
            *common,
            log,
            "--http",
            str(node.http),
            "--admin",
            str(node.admin),
            "--allow-insecure-network",
        )
        assert result.code == IN_USE, result
    result = shell.run(
        "up",
        "--nodes",
        "1",
        "--engine",
        "memory",
        *common,
        "--port",
        port,
        "--http-port",
        "0",
        "--admin-port",
        "0",
        "--partitions",
        "8",
        "--json",
    )
    assert result.code == IN_USE, result
    assert shell.run("demo", "--keep", "--json", "--help").code == 0
    result = shell.run(
        "simulate",
        "--seeds",
        "1",
        "--from",
        "1",
        "--seed",
        "1",
        "--plan",
        "plan",
        "--trace",
        "--shrink",
        "--output",
        "plan",
        "--minutes",
        "1",
        "--processes",
        "1",
        "--require-points",
        "--no-require-points",
        "--json",
        "--help",
    )
    assert result.code == 0, result
    assert shell.run("simulate", "--no-such-option", "--help").code == 2


def unused_options(typed: list[tuple[str, ...]], commands: Promises) -> Iterator[str]:
    """Yield the options that no test has used. A choice counts as used with any command."""
    everything = [f"{' '.join(words)} " for words in typed]
    for command, promises in commands.items():
        begin = f"{command} ".removeprefix("kvorum ")
        lines = [line for line in everything if line.startswith(begin)]
        for promise in promises:
            within = everything if " " in promise else lines
            if promise.startswith("--") and not any(f"{promise} " in line for line in within):
                yield f"{command} {promise}"
