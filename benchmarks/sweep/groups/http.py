"""The HTTP API, compared with the same work through the Python client."""

from collections.abc import Iterator
from functools import partial

from benchmarks.sweep.http_client import Http
from benchmarks.sweep.lab import Lab
from benchmarks.sweep.meter import Job, Pair
from benchmarks.sweep.sample_data import COUNTS, SIZES, drain, keys_of, text_of


def pairs(lab: Lab) -> Iterator[Pair]:
    lab.start_cluster()
    call, table = Http(lab, lab.http_port), lab.client.table("lww")
    pair = partial(Pair, servers_only=True)
    for label, size in SIZES.items():
        path, value = f"/tables/lww/keys/{size}", text_of(size)
        store = partial(table.set, str(size), value, content_type="application/json")
        get = Job("Python get", lambda _: table.get(str(size)), setup=store)
        yield pair(
            Job(f"PUT {label}", lambda _: call("PUT", f"{path}?replace=true", value)),
            Job("Python set", lambda _: store()),
        )
        yield pair(Job(f"GET {label}", call.get(path), setup=store), get)
        # Browsers, fetch in Node.js, Go and Python's requests all send this header by default.
        yield pair(
            Job(
                f"GET {label}, accepting gzip", call.get(path, Accept_Encoding="gzip"), setup=store
            ),
            get,
        )
        yield pair(Job(f"HEAD {label}", lambda _: call("HEAD", path), setup=store), get)
    for count in COUNTS:
        keys, value = keys_of(count), text_of(100)
        store = partial(table.set_many, dict.fromkeys(keys, value))
        puts = [{"op": "put", "key": key, "value": value.decode(), "replace": True} for key in keys]
        gets = [{"op": "get", "key": key} for key in keys]
        yield pair(
            Job(
                f"batch of {count} puts",
                call.post("/tables/lww/batch", {"requests": puts}),
                count,
                "record",
            ),
            Job("Python set_many", lambda _: store(), count),
        )
        yield pair(
            Job(
                f"batch of {count} gets",
                call.post("/tables/lww/batch", {"requests": gets}),
                count,
                "record",
                store,
            ),
            Job("Python get_many", lambda _: table.get_many(keys), count, setup=store),
        )
        fill = partial(lab.fill_range, "lww", count)
        path = f"/tables/lww/keys?key=range{count}&values=true"
        yield pair(
            Job(f"range of {count}", call.get(path), count, "record", fill),
            Job("Python range", lambda _: drain(table.range(f"range{count}")), count, setup=fill),
        )
        fields, path = lab.client.maps("map")[str(count)], f"/tables/map/keys/{count}"
        fill = partial(fields.update, dict.fromkeys(keys, 1))
        yield pair(
            Job(f"map of {count}: change one", call.post(path, {"set": {keys[0]: 2}}), setup=fill),
            Job("Python update", lambda _: fields.update({keys[0]: 2}), setup=fill),
        )
        yield pair(
            Job(f"map of {count}: read", call.get(path), setup=fill),
            Job("Python read", lambda _: fields.read(), setup=fill),
        )
    for count in (10, lab.records):
        name = f"list-{count}"
        fill = partial(lab.fill, name, "atomic", count)
        yield pair(
            Job(
                f"keys of {count}",
                call.get(f"/tables/{name}/keys?limit=100000"),
                count,
                "record",
                fill,
            ),
            Job("Python keys", lambda _: drain(lab.client.table(name).keys()), count, setup=fill),
        )
    yield from event_stream_pairs(lab, call)
    get = Job(
        "GET 100 B",
        call.get("/tables/lww/keys/small"),
        setup=partial(table.set, "small", text_of(100)),
    )
    admin = Http(lab, lab.admin_port)
    yield pair(Job("GET /tables", call.get("/tables")), get)
    yield pair(Job("GET /metrics", admin.get("/metrics")), get)


def event_stream_pairs(lab: Lab, call: Http) -> Iterator[Pair]:
    position: dict[str, str] = {}  # The header that continues after the last event.

    def read(count: int) -> None:
        while True:
            path = f"/tables/atomic/changes?wait={5 if count > 0 else 0}"
            lines = call("GET", path, None, Accept="text/event-stream", **position).splitlines()
            if ids := [line for line in lines if line.startswith(b"id:")]:
                position["Last_Event_ID"] = ids[-1][3:].strip().decode()
            count -= sum(b'"key"' in line for line in lines)
            if count <= 0:
                return

    for count in (1, 1000):
        write = partial(lab.write_documents, "atomic", count)
        get_many = partial(lab.client.table("atomic").get_many, keys_of(count))
        yield Pair(
            Job(
                f"changes, {count} waiting",
                lambda _: read(count),
                count,
                "record",
                partial(read, 0),
                write,
            ),
            Job("Python get_many", lambda _: get_many(), count, setup=write),
            servers_only=True,
        )
