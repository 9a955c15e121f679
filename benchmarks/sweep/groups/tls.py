"""A cluster with TLS and a user with limited rights, compared with a cluster without either."""

import base64
import ssl
from collections.abc import Iterator
from functools import partial
from typing import Final
from urllib.parse import urlsplit

import msgspec

import kvorum
from benchmarks.sweep.http_client import Http
from benchmarks.sweep.lab import Lab
from benchmarks.sweep.meter import Job, Pair
from benchmarks.sweep.processes import HOST, KVORUM, run
from benchmarks.sweep.sample_data import SIZES, keys_of, text_of

SECURE_PORT_OFFSET: Final = 50


def native_jobs(lab: Lab, address: str) -> Iterator[Job]:
    client = lab.connect(address)
    for name, labels in (("lww", SIZES), ("atomic", ["100 B"])):
        table = client.table(name)
        for label in labels:
            store = partial(table.set, label, text_of(SIZES[label]))
            yield Job(f"set {label}, {name}", lambda _: store())
            yield Job(f"get {label}, {name}", lambda _: table.get(label), setup=store)
    table, items = client.table("lww"), dict.fromkeys(keys_of(1000), text_of(100))
    store = partial(table.set_many, items)
    yield Job("set_many 1000", lambda _: store(), 1000, "record")
    yield Job("get_many 1000", lambda _: table.get_many(items), 1000, "record", store)

    def connect(_: int) -> None:
        with kvorum.connect(address) as other:
            other.table("lww").get("missing")

    yield Job("connect, get, close", connect)


def http_jobs(call: Http, **headers: str) -> Iterator[Job]:
    for label in ("100 kB", "100 B"):
        path = f"/tables/lww/keys/{SIZES[label]}"
        store = partial(call, "PUT", f"{path}?replace=true", text_of(SIZES[label]), **headers)
        get = call.get(path, **headers)
        yield Job(f"HTTP PUT {label}", lambda _: store())
        yield Job(f"HTTP GET {label}", get, setup=store)
    yield Job("HTTP GET on a new connection", lambda n: (call.close(), get(n)), setup=store)


def start_secure_cluster(lab: Lab) -> tuple[str, ssl.SSLContext]:
    """Return the connection URL of a user, and a TLS context that trusts the nodes."""
    lab.start_nodes("--secure")
    file, address = lab.folder / "data" / "cluster.pem", f"{HOST}:{lab.port}"
    with kvorum.connect(address, secure=str(file)) as administrator:
        for name in ("lww", "atomic"):
            administrator.create_table(name, resolution=name)
    rights = ["--write=lww", "--write=atomic"]
    added = run(
        "env", f"KVORUM_SECURE={file}", KVORUM, "user", "add", "shop", *rights, "-N", address
    )
    return added.split()[-1], ssl.create_default_context(cadata=run(KVORUM, "secure", "ca", file))


def pairs(lab: Lab) -> Iterator[Pair]:
    lab.start_cluster()
    plan = msgspec.structs.replace(lab.plan, port=lab.port + SECURE_PORT_OFFSET)
    secure = Lab(plan, lab.meter, lab.folder / "secure", lab.stack)
    url, context = start_secure_cluster(secure)
    credentials = base64.b64encode(urlsplit(url).netloc.partition("@")[0].encode()).decode()
    native = native_jobs(secure, url), native_jobs(lab, f"{HOST}:{lab.port}")
    over_http = (
        http_jobs(Http(secure, secure.http_port, context), Authorization=f"Basic {credentials}"),
        http_jobs(Http(lab, lab.http_port)),
    )
    for jobs, servers_only in ((native, False), (over_http, True)):
        for job, reference in zip(*jobs, strict=True):
            reference.name = "the same without TLS"
            yield Pair(job, reference, servers_only)
