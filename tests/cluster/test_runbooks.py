"""Follows the runbooks in ``docs/operate`` on secure clusters of real processes.

``tests/support/processes/runbooks.py`` explains how the commands are taken from the pages.
"""

import json
import re
from collections.abc import Iterator
from contextlib import ExitStack, closing
from copy import deepcopy
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore.config import Config

import kvorum
from tests.compatibility.release_order import EARLIER_SUPPORTED
from tests.compatibility.sources import extract_source
from tests.support.fakes.dynamodb import index, table
from tests.support.processes.bystanders import USER, Bystanders
from tests.support.processes.runbooks import (
    EU,
    NEW,
    TABLES,
    TIMEOUT_SECONDS,
    US,
    WAIT_UNTIL_HEALTHY,
    Site,
    check_writes,
    restorable_time,
    three_nodes,
    writes_survive,
)
from tests.support.processes.streamed_table import (
    StreamConsumer,
    create_streamed_table,
    stored_ids,
    writing_items,
)
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

RELEASES = Path(__file__).parents[1] / "compatibility" / "releases"
RESTORE = "backup.md"
REGIONS = "regions.md"
UPGRADE = "upgrade.md"
NEW_VERSION = "new"  # What that page calls the release to which it upgrades.
EXAMPLE_TIME = "2026-12-20 14:31:59"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    """A site on which today's release is installed."""
    with Site(tmp_path) as machines:
        machines.install(NEW_VERSION)
        yield machines


def start_single_node(site: Site, options: str = "") -> None:
    site.create_cluster({"a": EU}, options)
    with site.connect(EU) as client:

        def is_ready() -> bool:
            status = client.status("a")
            return not status.partitions_not_ready and not status.partitions_behind

        wait_until(is_ready, "the node does not become ready", TIMEOUT_SECONDS)


def regions(site: Site) -> dict[str, tuple[str, str]]:
    """Return the role of each region, and the names of its nodes."""
    listed = json.loads(site.run("kvorum region list --json"))
    return {row["name"]: (row["role"], "".join(sorted(row["nodes"]))) for row in listed}


def back_up(site: Site) -> dict[str, str]:
    """Make a backup, and return its name as the replacement for the time in the manual."""
    made = json.loads(site.run("kvorum backup /backup --json"))
    return {EXAMPLE_TIME: Path(made["backup"]).name}


def add_user(site: Site, rights: str) -> re.Match[str]:
    """Add the user shop, and return the parts of its connection URL."""
    pattern = r"kvorum://(?P<name>.+?):(?P<secret>.+?)@.+?/(?P<query>\S+)"
    url = re.search(pattern, site.run(f"kvorum user add shop {rights}"))
    assert url is not None
    return url


def sdk_client(
    site: Site, url: re.Match[str], service: str = "dynamodb", machine: int = 0, **config: Any
) -> Any:
    """Return a boto3 client for the spare port of a machine."""
    if not (site.folder / "ca.pem").exists():
        site.run("kvorum secure ca /etc/kvorum/cluster.pem > ca.pem")
    return boto3.client(
        service,
        endpoint_url=f"https://127.0.0.1:{site.spare_port + machine}",
        verify=str(site.folder / "ca.pem"),
        region_name="eu-west-1",
        aws_access_key_id=url["name"],
        aws_secret_access_key=url["secret"],
        config=Config(**config),
    )


def upgraded_nodes(site: Site) -> set[str]:
    with site.connect(EU) as client:
        software = {name: client.status(name).software for name in "abc"}
    return {name for name, text in software.items() if "+old" not in text}


@pytest.mark.parametrize("release", EARLIER_SUPPORTED, ids=lambda release: release.name)
def test_rolling_upgrade_and_rollback_lose_no_write(release: Path, tmp_path: Path) -> None:
    """The writes must be in the tables, in a continuous backup, and in a paused stream."""
    extract_source(release, tmp_path / "old")
    # Several builds share this version, so give the old one a version of its own.
    module = tmp_path / "old" / "kvorum" / "__init__.py"
    module.write_text(module.read_text().replace(f'"{release.name}"', f'"{release.name}+old"'))
    serve_dynamodb = "--dynamodb 127.0.0.1:{port}"
    backup_service = "kvorum backup /backup --continuous"
    restore_points = []

    def connect(**options: Any) -> Any:
        return clients.enter_context(closing(sdk_client(site, url, **options)))

    def stop_backup() -> None:
        restore_points.append((deepcopy(keys), set(ids), restorable_time(site)))
        site.stop("backup")

    def upgrade_backup() -> None:
        stop_backup()
        site.run(backup_service)

    with Site(tmp_path) as site, ExitStack() as clients:
        site.install("old", tmp_path / "old")
        site.install(NEW_VERSION)
        site.create_cluster(three_nodes("abc", 0), serve_dynamodb)
        site.run(WAIT_UNTIL_HEALTHY)
        url = add_user(site, "--admin 'dynamodb.*'")
        dynamodb, streams = connect(), connect(service="dynamodbstreams")
        writers = [connect(machine=each, retries={"max_attempts": 0}) for each in range(3)]
        arn = create_streamed_table(dynamodb)
        site.run(backup_service)
        restorable_time(site)
        bystanders = Bystanders(site, has_backup=False)
        site.follow(UPGRADE, "Prepare", skipping=[2])  # Both releases are already installed.
        with writes_survive(site, EU, EU) as keys, writing_items(writers) as ids:
            assert upgraded_nodes(site) == set()
            paused = StreamConsumer(streams, arn)
            paused.read_until(ids)
            # The service is upgraded at the latest safe moment, so that both meet mixed nodes.
            for machine, by_hand in enumerate([{}, {2: upgrade_backup}, {}]):
                written = len(ids)
                site.follow(UPGRADE, "Upgrade each node", machines=[machine], by_hand=by_hand)
                assert len(ids) > written
            StreamConsumer(streams, arn).read_until(ids)  # Another consumer overtakes it.
            site.follow(UPGRADE, "Finish")
            assert upgraded_nodes(site) == set("abc")
            paused.read_until(ids)
            stop_backup()
            site.follow(UPGRADE, "Roll back", machines=[0])
            assert upgraded_nodes(site) == set("bc")
        bystanders.check()
        paused.read_until(stored := stored_ids(dynamodb))
        assert set(ids) <= set(stored)
        assert sorted(paused.ids) == stored

        site.run("kvorum backup verify /backup")
        site.run(f"ln -sfn /opt/kvorum-{NEW_VERSION} /opt/kvorum")
        # The old release's service has recorded the first point, and the new one's the second.
        for name, (saved_keys, saved_ids, moment) in zip("xy", restore_points, strict=True):
            site.kill(*site.nodes)
            site.create_cluster({name: NEW}, serve_dynamodb)
            site.run(f"kvorum restore /backup --at {moment} --keep-keys")
            check_writes(site, NEW, saved_keys)
            assert saved_ids <= set(stored_ids(dynamodb))


def test_upgrade_that_stops_all_nodes_keeps_all_data(tmp_path: Path) -> None:
    extract_source(RELEASES / "0.1.0.dev0+0199deb", tmp_path / "old")
    with Site(tmp_path) as site:
        site.install("old", tmp_path / "old")
        site.install(NEW_VERSION)
        site.create_cluster(three_nodes("abc", 0))
        # That release has no `status --check`, and refuses these commands until it is ready.
        for command in ("table create seats --resolution atomic", "put 12A ann --table seats"):
            site.run(f"until kvorum {command}; do ((SECONDS < {TIMEOUT_SECONDS})) || exit 1; done")
        site.follow(UPGRADE, "Prepare", skipping=[2, 5, 6])  # 5 and 6 are for rolling upgrades.
        site.follow(UPGRADE, "Upgrade from a release before 0.9.0")
        site.follow(UPGRADE, "Finish")
        with site.connect(EU) as client:
            assert client.table("seats")["12A"] == b"ann"


def test_runbook_for_region_failover_and_failback_works(site: Site) -> None:
    def has_seat(client: kvorum.Client, node: str) -> bool:
        try:
            return bool(client.local_get_many("seats", ["12A"], node=node)[0].values)
        except kvorum.UnknownTable:
            return False

    site.create_cluster(
        three_nodes("abc", 0, ",region=eu,zone=north")
        | three_nodes("def", 1, ",region=us,zone=us-1")
    )
    site.run(WAIT_UNTIL_HEALTHY)
    with site.connect(EU) as client:
        client.create_table("seats", resolution="atomic")
        client.table("seats").put("12A", b"ann")
    with site.connect(US) as client:
        wait_until(
            lambda: all(has_seat(client, node) for node in "def"),
            "the write does not reach us",
            TIMEOUT_SECONDS,
        )
    bystanders = Bystanders(site)
    bystanders.check()
    site.run("kvorum user add former --read seats")
    site.kill(*"def")
    assert site.run("kvorum user remove former || echo exit code $?").endswith("exit code 4\n")
    site.kill(*"abc")
    site.start(*"def")

    def remove_user_again() -> None:
        assert "former" in site.outputs[-1]
        site.run("kvorum user remove former")

    by_hand = {6: remove_user_again, 7: lambda: bystanders.configure(anew=True)}
    site.follow(REGIONS, "Fail over to another region", by_hand=by_hand)
    bystanders.check(US)
    assert regions(site) == {"us": ("primary", "def")}
    with site.connect(US) as client:
        assert client.table("seats").get("12A").value == b"ann"
        client.table("seats").put("12B", b"ben")

    site.start(*"abc")
    with site.connect(EU, only_given=True) as client:
        wait_until(lambda: not client.status("a").writable, "a is not fenced", TIMEOUT_SECONDS)
    site.kill(*"def")  # This stands in for the firewall between the regions.
    site.follow(REGIONS, "Salvage writes from a fenced region")
    site.start(*"def")
    salvaged = (site.folder / "seats-eu.jsonl").read_text().splitlines()
    assert [json.loads(line)["key"] for line in salvaged] == ["12A"]

    def move_clients_back() -> None:
        site.run(f"export KVORUM_NODES={EU} KVORUM_REGION=eu")
        bystanders.configure()

    site.follow(REGIONS, "Fail back", by_hand={5: move_clients_back})
    assert regions(site) == {"eu": ("primary", "ghi"), "us": ("secondary", "def")}

    # The new nodes in eu can serve both writes without us.
    site.kill(*"def")
    site.follow(REGIONS, "Remove a lost secondary region")
    bystanders.check()
    assert regions(site) == {"eu": ("primary", "ghi")}
    with site.connect(EU) as client:
        assert client.table("seats").get("12A").value == b"ann"
        assert client.table("seats").get("12B").value == b"ben"


def test_move_to_another_data_center_loses_no_write(site: Site) -> None:
    site.create_cluster(three_nodes("abc", 0, ",zone=north"))
    site.run(WAIT_UNTIL_HEALTHY)
    back_up(site)  # The runbook says that the folder remains usable.
    bystanders = Bystanders(site)
    with writes_survive(site, EU, US):
        site.follow(REGIONS, "Add a region")
        assert regions(site) == {"home": ("primary", "abc"), "us": ("secondary", "def")}
        site.follow(REGIONS, "Move to another data center", by_hand={4: bystanders.configure})
        assert [site.nodes[name].wait() for name in "abc"] == [0, 0, 0]
    assert regions(site) == {"us": ("primary", "def")}
    bystanders.check(US)


def test_primary_region_is_refilled_and_then_serves_all_data_alone(site: Site) -> None:
    def is_replicated(client: kvorum.Client) -> bool:
        try:
            return all(
                client.local_get_many(name, ["12A"], node=node)[0].values
                for name in TABLES
                for node in "def"
            )
        except kvorum.UnknownTable:
            return False

    site.create_cluster(three_nodes("abc", 0, ",region=eu") | three_nodes("def", 1, ",region=us"))
    site.run(WAIT_UNTIL_HEALTHY)
    with site.connect(EU) as client:
        client.create_table("seats", resolution="atomic")
        for name in TABLES:
            client.table(name).put("12A", b"ann")
    with site.connect(US) as client:
        wait_until(lambda: is_replicated(client), "the writes do not reach us", TIMEOUT_SECONDS)
    bystanders = Bystanders(site)
    bystanders.check()
    site.kill(*"abc")
    site.run("rm -r /var/lib/kvorum/[abc] /etc/kvorum/topology.json")

    by_hand = {5: lambda: bystanders.restart_trigger(anew=True)}
    site.follow(REGIONS, "Refill a region that lost its disks", by_hand=by_hand)
    assert regions(site) == {"eu": ("primary", "abc"), "us": ("secondary", "def")}
    bystanders.check()

    with writes_survive(site, EU, EU):
        site.follow(REGIONS, "Remove a region")
        assert [site.nodes[name].wait() for name in "def"] == [0, 0, 0]
    assert regions(site) == {"eu": ("primary", "abc")}
    bystanders.check()
    with site.connect(EU) as client:
        assert [client.table(name).get("12A").value for name in TABLES] == [b"ann", b"ann"]


def test_runbook_restores_one_table_and_the_whole_cluster(site: Site) -> None:
    def orders(address: str) -> dict[bytes, bytes | None]:
        with site.connect(address) as client:
            return {key: found.value for key, found in client.table("orders").items()}

    start_single_node(site)
    url = add_user(site, "--read orders")
    bystanders = Bystanders(site, has_backup=False)
    with site.connect(EU) as client:
        client.create_table("orders")
        client.table("orders").put_many([("order-7", b"book"), ("order-8", b"pen")])
        site.run("kvorum backup /backup --continuous")
        good_time = {EXAMPLE_TIME: restorable_time(site)}
        client.table("orders").set("order-7", b"damaged")
        client.table("orders").set("order-8", b"two pens")
    restorable_time(site)  # The newest restore point contains the damage, so --at matters.

    site.follow(RESTORE, "Restore one table", good_time)
    site.follow(RESTORE, "Copy records back")
    assert orders(EU) == {b"order-7": b"book", b"order-8": b"two pens"}
    site.follow(RESTORE, "Recover from a wrong time to live")

    bystanders.check()

    site.kill("a")
    site.create_cluster(three_nodes("xyz", 2))
    new_urls: dict[str, str] = {}

    def deploy_new_urls() -> None:
        new_urls.update(re.findall(r"(?m)^(\S+): (kvorum://\S+)$", "\n".join(site.outputs)))
        bystanders.url = new_urls[USER]
        bystanders.configure(anew=True)

    by_hand = {1: lambda: (site.stop("backup"), bystanders.stop()), 7: deploy_new_urls}
    site.follow(RESTORE, "Restore a cluster", good_time, by_hand=by_hand)
    bystanders.check(NEW)
    restorable_time(site, NEW)
    assert orders(NEW) == {b"order-7": b"book", b"order-8": b"pen"}
    moved_url = f"kvorum://{url['name']}:{url['secret']}@{NEW}/{url['query']}"
    get = "KVORUM_SECURE= KVORUM_NODES='{}' kvorum get order-7 --table orders 2>&1 || true"
    assert "invalid credentials" in site.run(get.format(moved_url))
    assert site.run(get.format(new_urls[url["name"].partition(".")[0]])).strip() == "book"


def test_runbook_restores_one_dynamodb_table(site: Site) -> None:
    start_single_node(site, f"--dynamodb 127.0.0.1:{site.spare_port}")
    url = add_user(site, "--admin 'dynamodb.*' --monitor")
    dynamodb = sdk_client(site, url)

    def put(user: str, city: str) -> None:
        dynamodb.put_item(TableName="carts", Item={"user": {"S": user}, "city": {"S": city}})

    def cities(**options: Any) -> dict[str, str]:
        items = dynamodb.scan(TableName="carts", **options)["Items"]
        return {item["user"]["S"]: item["city"]["S"] for item in items}

    with closing(dynamodb):
        indexes = [index("by_city", "city")]
        dynamodb.create_table(**table("carts", "user", "city", GlobalSecondaryIndexes=indexes))
        put("alice", "Bern")
        good_backup = back_up(site)
        put("bob", "Oslo")

        put("alice", "damaged")
        back_up(site)  # The newest backup contains the damage, so --at matters.

        names = {"orders": "dynamodb.carts", "order-7": "alice"}
        site.follow(RESTORE, "Restore one table", good_backup | names)
        site.follow(RESTORE, "Copy records back", names)
        assert cities() == cities(IndexName="by_city") == {"alice": "Bern", "bob": "Oslo"}
        assert dynamodb.list_tables()["TableNames"] == ["carts"]

        site.run("kvorum table drop dynamodb.carts --yes")
        same_name = {" --as orders-old": "", "orders-old": "orders"}
        site.follow(RESTORE, "Restore one table", good_backup | same_name | names)
        assert cities() == cities(IndexName="by_city") == {"alice": "Bern"}
        assert dynamodb.list_tables()["TableNames"] == ["carts"]
