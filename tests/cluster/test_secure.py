"""Tests authentication, permissions and their error messages on a real cluster with TLS."""

import datetime
import os
import re
import ssl
import subprocess
import sys
import textwrap
import time
import traceback
import urllib.request
from binascii import b2a_base64
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from urllib.error import HTTPError, URLError

import psutil
import pytest

import kvorum
from kvorum.cli import main
from kvorum.client.core.node_connection import IDLE_AFTER_US
from kvorum.client.net.credentials import format_connection_url, pem_of, read_ca
from kvorum.client.user_types import UserChanged
from kvorum.model.users import OWNER, key_of
from kvorum.server.tls.certificates import (
    ClusterFile,
    issue,
    new_cluster,
    read_cluster_file,
    read_trust,
)
from kvorum.server.tls.peer_trust import PROOF_BYTES, PROOF_PROTOCOL
from kvorum.sessions import SessionTable
from kvorum.sessions.tokens import SecretKeys
from kvorum.wire.messages import ROLE_CONTROL, Reject, Welcome
from tests.docs.test_documents import EXAMPLES
from tests.support.clients import CLIENTS, connected
from tests.support.processes.cluster import ON_DISK, RunningCluster, shared_cluster
from tests.support.processes.raw_client import RawClient, member_hello
from tests.support.waiting import wait_until

ROOT = Path(__file__).resolve().parent.parent.parent
YEARS = datetime.timedelta(days=1000)

WRONG_KEY = "x" * 27


def new_file(folder: Path, name: str) -> Path:
    file = folder / name
    file.touch(0o600)
    file.write_bytes(new_cluster().encode())
    return file


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCluster]:
    file = new_file(tmp_path_factory.mktemp("secure"), "cluster.pem")
    with shared_cluster(ON_DISK, admin=True, http=True, secure=str(file)) as cluster:
        yield cluster


@pytest.fixture
def other_file(tmp_path: Path) -> Path:
    return new_file(tmp_path, "other.pem")


def ca_of(cluster: RunningCluster) -> bytes:
    return b"".join(read_ca(cluster.secure))


@pytest.fixture
def shop(secure: RunningCluster) -> Iterator[str]:
    """Provide the connection URL of a user who may write to tables named ``def*``."""
    with secure.connect() as client:
        yield connection_url_of(secure, client.change_user("shop", "add", rights={"def*": "write"}))
        client.change_user("shop", "remove")


ISSUED_KEYS: list[str] = []  # All keys of this file's tests, which the last test searches for.


def connection_url_of(cluster: RunningCluster, changed: UserChanged) -> str:
    assert changed.user is not None
    ISSUED_KEYS.append(changed.key)
    name = f"{changed.user.name}.{changed.user.keys[-1]}"
    return format_connection_url(",".join(cluster.addresses), ca_of(cluster), name, changed.key)


@pytest.mark.parametrize("kind", CLIENTS)
def test_connection_url_grants_the_current_permissions_of_its_user(
    secure: RunningCluster, shop: str, kind: str
) -> None:
    with connected(kind, shop) as client:
        value = b"x" * 100_000
        client.table("default").set_many({f"{kind}{number}": value for number in range(20)})
        assert client.table("default").get(f"{kind}7").value == value
        with pytest.raises(
            kvorum.NotAllowed,
            match=r"admin more .* kvorum user set shop --admin",
        ):
            client.create_table("more")
        with secure.connect() as owner:
            owner.change_user("shop", "set", rights={"def*": "read"})
        with pytest.raises(kvorum.NotAllowed, match="allowed: read def"):
            client.table("default").put(kind, value)


def test_consumer_needs_to_read_its_table_and_write_the_table_of_positions(
    secure: RunningCluster,
) -> None:
    with secure.connect() as owner:
        owner.create_table("followed")
        owner.table("followed").set("alice", b"book")
        added = owner.change_user("follower", "add", rights={"followed": "read"})
        with kvorum.connect(connection_url_of(secure, added)) as client:
            table = client.table("followed")
            with pytest.raises(kvorum.NotAllowed, match=r"--write kvorum\.consumers"):
                table.follow("copy")
            rights = {"followed": "read", "kvorum.consumers": "write"}
            owner.change_user("follower", "set", rights=rights)
            with table.follow("copy", timeout_seconds=0) as changes:
                assert [change.value for change in changes] == [b"book"]
                # The receipts and the lease contain keys, so they need the right to read too.
                owner.change_user("follower", "set", rights={"followed": "none"})
                with pytest.raises(kvorum.NotAllowed, match="not allowed to read followed"):
                    changes.commit()
        owner.change_user("follower", "remove")
        owner.drop_table("followed")


def test_liveness_probe_needs_no_permission(secure: RunningCluster) -> None:
    with secure.connect() as owner:
        owner.create_table("probed")
        login = connection_url_of(
            secure, owner.change_user("prober", "add", rights={"probed": "write"})
        )
        with kvorum.connect(login) as client:
            client.table("probed").set("alice", b"book")
            time.sleep(
                IDLE_AFTER_US / 1_000_000
            )  # The next write waits for the response to a probe.
            client.table("probed").set("alice", b"pen")
        owner.change_user("prober", "remove")
        owner.drop_table("probed")
    refusals = [line for line in secure.logs().splitlines() if "not_allowed" in line]
    assert [line for line in refusals if "prober" in line] == []


@pytest.mark.parametrize("kind", CLIENTS)
def test_tls_and_authentication_errors_name_their_cause(
    secure: RunningCluster, other_file: Path, shop: str, kind: str
) -> None:
    url = format_connection_url(secure.addresses[0], b"".join(read_ca(str(other_file))))
    for address, expected in [
        (url, "another cluster's CA"),
        (secure.addresses[0], "accepts only TLS connections: set KVORUM_SECURE"),
        (format_connection_url(secure.addresses[0], ca_of(secure)), "requires credentials"),
        (re.sub(":.{27}@", f":{WRONG_KEY}@", shop), "the key is wrong or was revoked"),
    ]:
        with pytest.raises(kvorum.NotAllowed, match=expected) as refused, connected(kind, address):
            pass
        assert WRONG_KEY not in str(refused.value)


def test_examples_in_the_manual_need_only_write_permission(
    secure: RunningCluster, tmp_path: Path
) -> None:
    """The examples call ``create_table``, which needs no admin right for an existing table."""
    pages = [(ROOT / page).read_text() for page in ("README.md", "docs/data.md", "docs/changes.md")]
    programs = [text for page in pages for text in re.findall(r"```python\n(.*?)```", page, re.S)]
    assert len(programs) > 5
    for name in ("job_queue.py", "leaderboard.py", "leader_election.py"):
        expected = textwrap.indent(EXAMPLES[name], "# prints ")
        programs.append((ROOT / "examples" / name).read_text() + expected)
    for program in programs:
        # An example that starts with a file name is imported by a later example.
        if module := re.match(r"# (\w+\.py)\n", program):
            (tmp_path / module[1]).write_text(program)
    with secure.connect() as owner:
        owner.create_table("shop_cache", resolution="atomic")  # as the manual says for Django
        calls = r"client\.(create_table\((?:\n.*\n)?.*\))"  # The arguments may have their own line.
        for created in re.findall(calls, "\n".join(programs)):
            eval(f"owner.{created}")
        login = connection_url_of(secure, owner.change_user("writer", "add", rights={"*": "write"}))
        for program in programs:
            result = subprocess.run(
                [sys.executable, "-c", program],
                cwd=tmp_path,
                env=os.environ | {"KVORUM_NODES": login},
                capture_output=True,
                text=True,
                check=False,
            )
            assert result.stdout.splitlines() == re.findall(r"# prints (.*)", program), (
                result.stderr
            )
        owner.create_table("web", resolution="map")
        with kvorum.connect(login) as client:
            sessions = SessionTable(client, "web", 1800)
            assert sessions.find("f81d4fae", SecretKeys("secret")) is None
        owner.change_user("writer", "remove")


@pytest.mark.parametrize(
    "words", ["add k book=2", "add k pen=1", "delete k pen", "get k", "table show baskets"]
)
def test_write_permission_is_sufficient_for_data_commands_on_a_table(
    secure: RunningCluster, monkeypatch: pytest.MonkeyPatch, words: str
) -> None:
    with secure.connect() as owner:
        owner.create_table("baskets", resolution="map")
        owner.maps("baskets")["k"].update({"pen": 2})
        login = connection_url_of(
            secure, owner.change_user("clerk", "add", rights={"baskets": "write"})
        )
        monkeypatch.setenv("KVORUM_NODES", login)
        table = [] if "baskets" in words else ["--table", "baskets"]
        assert main.run([*words.split(), *table]) == 0
        owner.change_user("clerk", "remove")


def test_starting_a_named_consumer_needs_write_permission_on_the_consumers_table(
    secure: RunningCluster,
) -> None:
    rights = {"invoices": "read", "consumers": "write"}
    with secure.connect() as owner:
        owner.create_table("invoices", resolution="atomic")
        owner.table("invoices")["7"] = b"book"
        billing = connection_url_of(secure, owner.change_user("billing", "add", rights=rights))
        with kvorum.connect(billing) as client:
            assert next(client.table("invoices").changes(name="billing")).value == b"book"
        owner.change_user("billing", "remove")


def test_user_key_can_be_rotated_and_the_old_key_is_revoked_immediately(
    secure: RunningCluster, shop: str
) -> None:
    with secure.connect() as owner, kvorum.connect(shop) as client:
        changed = owner.change_user("shop", "key")
        assert changed.user is not None
        old, new = changed.user.keys
        client.table("default").get("k")
        owner.change_user("shop", "end", serial=old)
        with pytest.raises(kvorum.NotAllowed):
            client.table("default").get("k")
        with kvorum.connect(connection_url_of(secure, changed)) as other:
            other.table("default").get("k")
        assert [user.keys for user in owner.users()] == [(new,)]


def handshake_as(
    cluster: RunningCluster,
    folder: Path,
    caller: ClusterFile | None,
    name: str,
    now: datetime.datetime | None = None,
) -> Welcome | Reject:
    """Return node a's response to a handshake as member c, with a certificate
    issued for ``name``.
    """
    context = ssl.create_default_context(cadata=pem_of(ca_of(cluster)))
    context.check_hostname = False
    if caller is not None:
        issued = issue(caller, name, [], now)
        (folder / "own.pem").write_bytes(issued.certificate + issued.key)
        context.load_cert_chain(folder / "own.pem")
        context.set_alpn_protocols([PROOF_PROTOCOL])
    with RawClient(cluster.addresses[0]) as raw_client:
        raw_client.socket = context.wrap_socket(raw_client.socket)
        if caller is not None:
            certificate = ssl.PEM_cert_to_DER_cert(issued.certificate.decode())
            raw_client.socket.sendall(read_trust(Path(cluster.secure))[0].prove(certificate))
            raw_client.socket.recv(1 + PROOF_BYTES)  # The node's own proof.
        return raw_client.greet(member_hello(cluster.topology, 3, 1, ROLE_CONTROL))


@pytest.mark.parametrize(
    ("name", "expected"), [("b", "certificate of b"), ("", "no member certificate")]
)
def test_member_handshake_requires_the_certificate_of_that_member(
    secure: RunningCluster, tmp_path: Path, name: str, expected: str
) -> None:
    caller = read_cluster_file(Path(secure.secure)) if name else None
    response = handshake_as(secure, tmp_path, caller, name)
    assert isinstance(response, Reject)
    assert expected in response.text


def log_has(cluster: RunningCluster, text: str) -> bool:
    return text in cluster.processes["a"].log_tail()


def test_invalid_certificates_are_rejected_and_the_reason_is_logged(
    secure: RunningCluster, tmp_path: Path, other_file: Path
) -> None:
    now = datetime.datetime.now(datetime.UTC)
    ours, other = read_cluster_file(Path(secure.secure)), read_cluster_file(other_file)
    for caller, at, alert, expected in [
        (other, now, "unknown ca", "another cluster's CA"),
        (ours, now - YEARS, "certificate expired", "has expired"),
        (ours, now + YEARS, "bad certificate", "is not valid yet"),
    ]:
        with pytest.raises(ssl.SSLError, match=alert):
            handshake_as(secure, tmp_path, caller, "c", at)
        wait_until(partial(log_has, secure, expected), f"not told: {expected}")


def basic_auth_header(login: str) -> dict[str, str]:
    name_and_key = login.removeprefix("kvorum://").partition("@")[0].encode()
    return {"Authorization": f"Basic {b2a_base64(name_and_key, newline=False).decode()}"}


def test_data_and_admin_ports_require_https_and_credentials(
    secure: RunningCluster, shop: str
) -> None:
    context = ssl.create_default_context(cadata=pem_of(ca_of(secure)))
    basic = basic_auth_header(shop)

    def ask(url: str, headers: dict[str, str], method: str = "GET") -> int:
        request = urllib.request.Request(url, headers=headers, method=method)
        try:
            with urllib.request.urlopen(request, context=context) as response:
                return int(response.status)
        except HTTPError as error:
            with error:
                return error.code

    node = secure.processes["a"]
    assert node.http is not None
    assert node.admin is not None
    for address, path in ((node.http, "tables/default"), (node.admin, "api/key?key=k")):
        # The certificate must be valid for both names, because curl verifies them.
        for host in (address.host, "localhost"):
            url = f"https://{host}:{address.port}/{path}"
            assert [ask(url, basic), ask(url, basic, "HEAD"), ask(url, {})] == [200, 200, 401]
        with pytest.raises(URLError, match="certificate verify failed"):
            urllib.request.urlopen(url, context=ssl.create_default_context())
        with pytest.raises(HTTPError) as refused:
            urllib.request.urlopen(f"http://{address}/{path}")
        with refused.value as response:
            assert b"curl --cacert" in response.read()
    assert ask(f"https://{node.http}/tables/other/keys/k", basic) == 403
    created = [
        ask(f"https://{node.http}/tables/{name}", basic, "PUT") for name in ("default", "def")
    ]
    assert created == [200, 403], "one is there already"
    assert ask(f"https://{node.admin}/api/top", basic) == 403
    assert ask(f"https://{node.admin}/metrics", basic) == 403
    assert ask(f"https://{node.admin}/health/live", {}) == 200


def test_user_over_the_byte_rate_limit_is_throttled_with_a_retry_delay(
    secure: RunningCluster, shop: str
) -> None:
    with secure.connect() as owner:
        owner.change_user("shop", "set", limits={"bytes": 10_000})
    node = secure.processes["a"]
    login = format_connection_url(
        secure.addresses[0], ca_of(secure), *shop[9:].partition("@")[0].split(":")
    )
    with kvorum.connect(login, only_given=True) as client:
        table = client.table("default")
        table.put("k", b"x" * 90_000)
        with pytest.raises(kvorum.Throttled, match="limit of 10kB/s") as refused:
            table.get("k")
        assert 5000 < refused.value.wait_ms < 9000
    context = ssl.create_default_context(cadata=pem_of(ca_of(secure)))
    request = urllib.request.Request(
        f"https://{node.http}/tables/default", headers=basic_auth_header(shop)
    )
    with pytest.raises(HTTPError) as raised:
        urllib.request.urlopen(request, context=context)
    with raised.value as response:
        assert (response.code, int(response.headers["Retry-After"]) > 3) == (429, True)


def secrets_of(cluster: RunningCluster) -> list[bytes]:
    """Return all values that must never leak: the cluster file's secrets and the users' keys."""
    file = Path(cluster.secure)
    private = file.read_text().partition("PRIVATE KEY-----\n")[2].partition("\n-----END")[0]
    (users_key,) = read_cluster_file(file).users_keys
    keys = [key_of(users_key, OWNER, 0), *ISSUED_KEYS]
    secrets = [*private.splitlines(), b2a_base64(users_key, newline=False).decode(), *keys]
    return [secret.encode() for secret in secrets] + [users_key]


def command_lines(group: int) -> str:
    """Return the command lines of a process group, as ``ps`` would show them."""
    lines = ""
    for process in psutil.process_iter():
        with suppress(OSError, psutil.Error):
            if os.getpgid(process.pid) == group:
                lines += " ".join(process.cmdline()) + "\n"
    return lines


def test_secrets_never_leak_into_files_or_output_or_command_lines(
    secure: RunningCluster,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capfdbinary: pytest.CaptureFixture[bytes],
) -> None:
    """This test comes last, so that the logs contain the events of all other tests in this file."""
    with secure.connect() as client:
        boss = connection_url_of(secure, client.change_user("boss", "add", rights={"*": "admin"}))
    backup = tmp_path / "backup"
    monkeypatch.setenv("KVORUM_NODES", boss)
    for line in (["status", "--json"], ["user", "list"], ["backup", str(backup)]):
        assert main.run(line) == 0
    with kvorum.connect(boss) as client:
        shown = [repr(client).encode()]
    for wrong in (boss.replace("?ca=", "?cb="), boss.replace(":", ":x", 3), f"x{boss}", boss[:-9]):
        monkeypatch.setenv("KVORUM_NODES", wrong)
        assert main.run(["get", "k"]) != 0
        with pytest.raises(kvorum.KvorumError) as error:
            kvorum.connect(wrong)
        shown.append("".join(traceback.format_exception(error.value)).encode())
    context = ssl.create_default_context(cadata=pem_of(ca_of(secure)))
    for path in ("", "metrics", "api/status", "health"):
        url = f"https://{secure.processes['a'].admin}/{path}"
        with urllib.request.urlopen(
            urllib.request.Request(url, headers=basic_auth_header(boss)), context=context
        ) as response:
            shown.append(response.read())
    bench = [sys.executable, "-m", "kvorum", "bench", "--keys", "64", "--seconds", "0.1"]
    with subprocess.Popen(
        bench, env=os.environ | {"KVORUM_NODES": boss}, start_new_session=True
    ) as running:
        while running.poll() is None:
            shown.append(command_lines(running.pid).encode())
            time.sleep(0.05)
    assert running.returncode == 0
    assert any(b"spawn_main" in output for output in shown), "its processes were seen"
    shown += capfdbinary.readouterr()
    shown += [command_lines(os.getpgid(node.pid)).encode() for node in secure.processes.values()]
    written: dict[Path, bytes] = {}
    for file in (*secure.folder.rglob("*"), *backup.rglob("*")):
        if file.is_file():
            # WAL segments are deleted once their data is in the engine.
            with suppress(FileNotFoundError):
                written[file] = file.read_bytes()
    assert any(b"shop" in text for text in written.values()), "users are stored"
    for secret in secrets_of(secure):
        assert not any(secret in text for text in shown)
        assert [file for file, text in written.items() if secret in text] == []
