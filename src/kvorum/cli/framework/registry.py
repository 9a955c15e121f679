"""The table of commands. A command's module is imported only to run it or to show its help."""

from collections.abc import Callable, Sequence
from importlib import import_module
from typing import Final, NamedTuple

from kvorum.base.operating_system import require_posix

SUMMARY: Final = "An always-writable, replicated key-value store."
EXIT_CODES: Final = (
    "Exit codes: 0 success, 1 refused or failed, 2 invalid usage or settings, 3 not found, 4 "
    "outcome unknown, 5 the key has siblings but one value was requested, 6 port or directory "
    "in use, 7 output could not be written, 70 a node detected an internal inconsistency, 130 "
    "interrupted."
)


class Command(NamedTuple):
    """A command, implemented by a function whose signature declares its arguments (see ``parser``).

    The function may return an exit code.
    """

    import_path: str  # The function, as module:function.
    # A copy of the first paragraph of the function's docstring, so that the top-level help needs no
    # imports. Empty for commands within a group.
    summary: str = ""
    # Whether the command cannot run on Windows, because it starts nodes, opens a node's data
    # directory, or forks.
    needs_posix: bool = False

    def load(self) -> Callable[..., int | None]:
        """Import and return the function. Raises ``SettingsInvalid`` on an unsupported platform."""
        module, _, name = self.import_path.partition(":")
        if self.needs_posix:
            require_posix(f"kvorum {next(words for words, one in NAMES.items() if one == self)}")
        function: Callable[..., int | None] = getattr(import_module(module), name)
        return function


class Group(NamedTuple):
    """Commands that share their first word."""

    import_paths: dict[str, str]  # The module:function of each subcommand, by its name.
    title: str

    @property
    def summary(self) -> str:
        return f"{self.title}: {', '.join(self.import_paths)}."


# To add a command, write its function and list it here. The function declares its arguments in its
# signature (see ``parser``), and prints through ``output.out``.
# The help shows the commands in this order: by task, with the everyday tasks first.
COMMANDS: Final[dict[str, dict[str, Command | Group]]] = {
    "Run kvorum on this machine": {
        "up": Command(
            "kvorum.cli.local.up:up",
            "Run a cluster on this machine until Ctrl-C, or resize the one that is running.",
            needs_posix=True,
        ),
        "dynamodb": Command(
            "kvorum.cli.dynamodb.emulator:dynamodb",
            "Run a single node with the DynamoDB API until Ctrl-C, as a replacement for DynamoDB "
            "Local.",
            needs_posix=True,
        ),
        "dynamodb run": Command(
            "kvorum.cli.dynamodb.run_and_check:run",
            "Run a test command on in-memory nodes with the DynamoDB API.",
            needs_posix=True,
        ),
        "dynamodb check": Command(
            "kvorum.cli.dynamodb.run_and_check:check",
            "Run a test command, such as npm test, and report the program's DynamoDB bugs.",
            needs_posix=True,
        ),
        "demo": Command(
            "kvorum.cli.local.demo:demo",
            "Demonstrate a three-node cluster that keeps accepting writes while a node is killed.",
            needs_posix=True,
        ),
    },
    "Read and write data": {
        "get": Command(
            "kvorum.cli.data.key_commands:get",
            "Print the value of a key, or all of its siblings, one per line.",
        ),
        "put": Command(
            "kvorum.cli.data.key_commands:put",
            "Write a value, replacing the current value of the key and any siblings.",
        ),
        "delete": Command(
            "kvorum.cli.data.delete:delete",
            "Delete a key, several keys, or some elements of a set or map.",
        ),
        "add": Command(
            "kvorum.cli.data.elements:add",
            "Add elements to a set or map, or add an amount to a counter or number.",
        ),
        "touch": Command(
            "kvorum.cli.data.key_commands:touch",
            "Change the expiry time of a key's value, set or map.",
        ),
        "keys": Command(
            "kvorum.cli.data.list_commands:keys", "List the keys of a table, one per line."
        ),
        "range": Command(
            "kvorum.cli.data.list_commands:read_range",
            "Print the records of a key in the order of their sort keys.",
        ),
        "table": Group(
            {
                "create": "kvorum.cli.data.tables:create",
                "list": "kvorum.cli.data.tables:list_tables",
                "show": "kvorum.cli.data.tables:show",
                "set": "kvorum.cli.data.tables:set_table",
                "drop": "kvorum.cli.data.tables:drop",
            },
            "Manage tables",
        ),
        "import": Command(
            "kvorum.cli.data.import_files:import_records",
            "Import JSON, CSV or a DynamoDB export, replacing the existing values of the same"
            " keys.",
        ),
        "export": Command(
            "kvorum.cli.data.export:export",
            "Write the records of a table to a file, as JSON lines or CSV.",
        ),
    },
    "Monitor and diagnose": {
        "status": Command(
            "kvorum.cli.cluster.status:status",
            "Show the state of the cluster and any problems, or check whether a node can be "
            "restarted.",
        ),
        "top": Command("kvorum.cli.cluster.top:top", "Show the busiest keys and tables."),
        "explain": Command(
            "kvorum.cli.data.explain:explain",
            "Show which nodes own a key, and which versions each of them stores.",
        ),
        "trace": Group(
            {"get": "kvorum.cli.data.trace:trace_get", "put": "kvorum.cli.data.trace:trace_put"},
            "Trace one request through the cluster",
        ),
        "dynamodb move": Command(
            "kvorum.cli.dynamodb.move:move",
            "Move live DynamoDB tables between AWS, kvorum or any other endpoints.",
        ),
        "dynamodb compare": Command(
            "kvorum.cli.dynamodb.compare:compare",
            "Compare two DynamoDB tables, in AWS, in kvorum or at any other endpoint.",
        ),
    },
    "React to changes": {
        "watch": Command(
            "kvorum.cli.data.watch:watch",
            "Print the changes of a table as they happen, one per line, until Ctrl-C.",
        ),
        "trigger": Command(
            "kvorum.cli.data.trigger:trigger",
            "Call a function, a Lambda handler or a webhook for the changes of a table, until "
            "Ctrl-C.",
        ),
        "consumer": Group(
            {
                "list": "kvorum.cli.data.consumers:list_consumers",
                "drop": "kvorum.cli.data.consumers:drop",
            },
            "Manage consumers and triggers",
        ),
        "dead-letters": Group(
            {
                "list": "kvorum.cli.data.dead_letters:list_letters",
                "retry": "kvorum.cli.data.dead_letters:retry",
                "discard": "kvorum.cli.data.dead_letters:discard",
            },
            "Manage the changes that a trigger has failed to handle",
        ),
    },
    "Back up and restore": {
        "backup": Command(
            "kvorum.cli.backup.create:backup",
            "Back up a running cluster to a folder or bucket: once, periodically or continuously.",
        ),
        "backup list": Command(
            "kvorum.cli.backup.inspection:list_backups",
            "List the backups in a folder or bucket, and the times that can be restored.",
        ),
        "backup history": Command(
            "kvorum.cli.backup.history:history",
            "Show when records were written or deleted, and when tables were dropped.",
        ),
        "backup verify": Command(
            "kvorum.cli.backup.inspection:verify",
            "Check every record of a backup for damage. Exits with 1 if any record is damaged.",
        ),
        "backup keygen": Command(
            "kvorum.cli.backup.location:keygen",
            "Create a key file for encrypted backups.",
        ),
        "backup accept-loss": Command(
            "kvorum.cli.backup.losses:accept_loss",
            "Let --keep remove the last backup from before the cluster lost data.",
        ),
        "restore": Command(
            "kvorum.cli.backup.restore:restore",
            "Restore a backup or a point in time: into an empty cluster, or one table into "
            "any cluster.",
        ),
        "undo": Command(
            "kvorum.cli.backup.undo.command:undo",
            "Revert the writes of a period in live tables, using a continuous backup.",
        ),
    },
    "Set up a cluster": {
        "init": Command(
            "kvorum.cli.cluster.init:init", "Write the topology file for a new cluster."
        ),
        "serve": Command(
            "kvorum.cli.node.serve:serve",
            "Run a node or machine, or join it to a cluster, until SIGTERM or Ctrl-C stops it.",
            needs_posix=True,
        ),
        "compile": Command(
            "kvorum.cli.node.compile:compile",
            "Compile this installation, so that nodes and clients need much less CPU time.",
            needs_posix=True,
        ),
        "settings": Command(
            "kvorum.cli.node.settings:settings",
            "List the node settings with their current values, defaults and descriptions.",
        ),
        "secure": Group(
            {
                "init": "kvorum.cli.cluster.certificates:init",
                "node": "kvorum.cli.cluster.certificates:node",
                "balancer": "kvorum.cli.cluster.certificates:balancer",
                "ca": "kvorum.cli.cluster.certificates:ca",
                "rotate": "kvorum.cli.cluster.certificates:rotate",
            },
            "Manage TLS certificates and keys",
        ),
        "user": Group(
            {
                "add": "kvorum.cli.cluster.user_commands:add",
                "list": "kvorum.cli.cluster.user_commands:list_users",
                "set": "kvorum.cli.cluster.user_commands:set_rights",
                "key": "kvorum.cli.cluster.user_commands:key",
                "remove": "kvorum.cli.cluster.user_commands:remove",
            },
            "Manage users and their permissions",
        ),
    },
    "Change nodes and regions": {
        "plan": Command(
            "kvorum.cli.cluster.members:plan",
            "Preview how much data would move if nodes joined or left, without changing anything.",
        ),
        "leave": Command(
            "kvorum.cli.cluster.members:leave",
            "Remove a running node or machine from the cluster, without losing data.",
        ),
        "remove": Command(
            "kvorum.cli.cluster.members:remove",
            "Force-remove a dead node or machine. Data stored only there is lost.",
        ),
        "set-node": Command(
            "kvorum.cli.cluster.placement:set_node",
            "Change the zone or the weight of a node, or of all nodes of a machine.",
        ),
        "spread": Command(
            "kvorum.cli.cluster.placement:spread",
            "Move replicas that share a machine onto different machines.",
        ),
        "topology": Command(
            "kvorum.cli.cluster.members:topology",
            "Show the cluster's nodes and voters, or recover from the loss of most voters.",
        ),
        "region": Group(
            {
                "list": "kvorum.cli.cluster.regions:list_regions",
                "promote": "kvorum.cli.cluster.regions:promote",
                "failover": "kvorum.cli.cluster.regions:failover",
                "remove": "kvorum.cli.cluster.regions:remove",
                "split": "kvorum.cli.cluster.regions:split",
            },
            "Manage regions",
        ),
    },
    "Maintain a node's data": {
        "inspect": Command(
            "kvorum.cli.node.offline_commands:inspect",
            "Show the contents of a stopped node's data directory, without changing it.",
            needs_posix=True,
        ),
        "migrate-engine": Command(
            "kvorum.cli.node.offline_commands:migrate_engine",
            "Move the data of a stopped node to another storage engine.",
            needs_posix=True,
        ),
        "aside": Group(
            {
                "list": "kvorum.cli.cluster.stale_copies:list_aside",
                "export": "kvorum.cli.cluster.stale_copies:export",
                "restore": "kvorum.cli.cluster.stale_copies:restore",
                "discard": "kvorum.cli.cluster.stale_copies:discard",
            },
            "Manage stale copies of records that nodes have set aside",
        ),
        "clear-rollback": Command(
            "kvorum.cli.cluster.clear_rollback:clear_rollback",
            "Clear the warning that a node's disk was rolled back.",
        ),
    },
    "Benchmark and test": {
        "bench": Command(
            "kvorum.cli.tools.bench:bench",
            "Measure throughput and latency under a load of gets and puts.",
        ),
        "bench-engine": Command(
            "kvorum.cli.tools.bench_engine:bench_engine",
            "Measure storage engines on this machine's disk.",
            needs_posix=True,
        ),
        "simulate": Command(
            "kvorum.cli.tools.simulate:simulate",
            "Run simulated clusters with injected faults, and check that all guarantees hold.",
            needs_posix=True,
        ),
        "evaluate": Command(
            "kvorum.cli.tools.evaluate:evaluate",
            "Repeat the experiments of the Dynamo paper, and write a report that compares the "
            "results.",
            needs_posix=True,
        ),
    },
}
# All commands and groups by their full name, including the commands within groups.
NAMES: Final = {name: one for panel in COMMANDS.values() for name, one in panel.items()}
for _name, _group in [(name, one) for name, one in NAMES.items() if isinstance(one, Group)]:
    NAMES.update(
        {
            f"{_name} {each}": Command(import_path)
            for each, import_path in _group.import_paths.items()
        }
    )


def find_command(words: Sequence[str]) -> tuple[str, Command | Group | None]:
    """Return the name and entry of the command or group that ``words`` begin with, if any."""
    for count in (2, 1):
        name = " ".join(words[:count])
        if len(words) >= count and name in NAMES:
            return name, NAMES[name]
    return "", None


# Commands that users may try, mostly from other databases, and the ones to suggest instead.
SUGGESTIONS: Final = {
    "set": "put", "mset": "import", "put-item": "put", "hset": "add", "hget": "get",
    "exists": "get", "hgetall": "get", "mget": "get", "get-item": "get", "cat": "get",
    "update": "put, add", "update-item": "put, add", "del": "delete", "rm": "delete",
    "unlink": "delete", "delete-item": "delete", "ls": "keys, table list",
    "list": "keys, table list", "scan": "keys, export", "select": "keys, export", "query": "range",
    "incr": "add", "incrby": "add", "decr": "add", "sadd": "add", "expire": "touch",
    "ttl": "explain", "subscribe": "watch", "start": "up, serve, status",
    "restart": "serve, status", "run": "up", "server": "serve", "node": "serve, status",
    "join": "serve --join", "stop": "serve, leave", "kill": "serve, leave", "scale": "up --scale",
    "decommission": "leave", "ring": "topology", "dump": "export, backup", "snapshot": "backup",
    "load": "import", "info": "status", "nodes": "status", "members": "status", "member": "status",
    "ps": "status", "ping": "status", "health": "status", "dbsize": "status", "config": "settings",
    "create": "table create", "create-table": "table create", "drop": "table drop",
    "delete-table": "table drop", "truncate": "table drop", "flushall": "table drop",
    "flushdb": "table drop", "tables": "table list", "list-tables": "table list",
    "describe": "table show, explain", "describe-table": "table show", "login": "user add",
    "users": "user list", "regions": "region list", "failover": "region failover",
    "promote": "region promote", "table delete": "table drop", "table remove": "table drop",
    "table rm": "table drop", "table add": "table create", "table describe": "table show",
    "table info": "table show", "user create": "user add", "user delete": "user remove",
    "user rm": "user remove", "user show": "user list", "hotkeys": "top", "toppartitions": "top",
    "leave --region": "region remove", "remove --region": "region remove, region failover",
    "topology home": "region promote",
    "topology --without-region": "region failover, region remove, region split",
}  # fmt: skip
