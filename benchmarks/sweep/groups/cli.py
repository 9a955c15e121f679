"""The command line. A short command is compared with the start of Python."""

import csv
import json
from collections.abc import Iterator
from functools import partial

from benchmarks.sweep.lab import Lab
from benchmarks.sweep.meter import Job, Pair
from benchmarks.sweep.sample_data import SIZES, document, drain, text_of


def write_files(lab: Lab) -> None:
    documents = [document(number) for number in range(lab.records)]
    (lab.folder / "in.jsonl").write_text("".join(json.dumps(one) + "\n" for one in documents))
    with (lab.folder / "in.csv").open("w", newline="") as file:
        writer = csv.DictWriter(file, list(documents[0]))
        writer.writeheader()
        writer.writerows(documents)
    (lab.folder / "large").write_bytes(text_of(SIZES["10 MB"]))


def pairs(lab: Lab) -> Iterator[Pair]:
    lab.start_cluster()
    write_files(lab)
    command, records = lab.command_job, lab.records
    table = lab.client.table("default")
    table.set("key", b"value")
    lab.fill("ten", count=10)
    for line in (
        "put key value",
        "get key",
        "add key 1 -t counter",
        "keys -t ten",
        "table list",
        "status",
        "explain key",
        "consumer list",
    ):
        yield Pair(command(line), lab.python_start)
    store = partial(table.set, "large", text_of(SIZES["10 MB"]))
    yield Pair(command("put large --file large"), Job("Python set", lambda _: store()))
    get = Job("Python get", lambda _: table.get("large"), setup=store)
    yield Pair(command("get large", setup=store), get)
    for resolution, line in (
        ("lww", "in.jsonl"),
        ("lww", "in.csv --numbers price"),
        ("atomic", "in.jsonl"),
    ):
        name = f"{resolution}-{line[3:6]}"
        create = partial(lab.client.create_table, name, resolution=resolution)
        yield Pair(
            command(f"import {line} --key id -t {name}", records, setup=create), lab.bulk_write
        )
    fill = partial(lab.fill, "bulk")
    for line in ("keys", "export out.jsonl", "export out.csv --format csv"):
        yield Pair(command(f"{line} -t bulk", records, setup=fill), lab.bulk_read)
    fill = partial(lab.fill_range, "lww", records)
    yield Pair(
        command(f"range range{records} -t lww", records, setup=fill),
        Job(
            "Python range",
            lambda _: drain(lab.client.table("lww").range(f"range{records}")),
            records,
            setup=fill,
        ),
    )
    fill = partial(lab.fill, "doomed")
    yield Pair(command("delete --prefix key --yes -t doomed", records, setup=fill), lab.bulk_write)
    fill = partial(lab.fill, "dropped")
    yield Pair(command("table drop dropped --yes", records, setup=fill), lab.bulk_read)
