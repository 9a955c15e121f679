"""The benchmark of the manual's programs runs, and compares the stores within each round."""

import json

import pytest
from typer.testing import CliRunner

from benchmarks.__main__ import app_of
from benchmarks.programs.application import KVORUM, REDIS, Sample
from benchmarks.programs.comparison import markdown_table, rows_of


@pytest.mark.pure  # CI runs only the pure tests of this folder.
def test_ratio_is_the_median_of_the_ratios_of_client_and_servers_within_each_round():
    samples = [
        Sample("Lock", clients, number, store, client_us, clients * server_us)
        for clients in (1, 16)
        for number, costs in enumerate([(10, 30, 10), (0, 900, 300), (0, 4000, 400)])
        for store, client_us, server_us in [(KVORUM, *costs[:2]), (REDIS, 0, costs[2])]
    ]
    assert markdown_table(rows_of(samples)).splitlines()[2:] == [
        "| Lock | 900 µs | 4.0 | 14,400 µs | 3.1 |"
    ]


@pytest.mark.long
def test_every_program_is_measured_with_one_client_and_with_several(tmp_path):
    options = ["--rounds=1", "--seconds=0.01", "--records=10", "--clients=2"]
    result = CliRunner().invoke(app_of("programs"), [*options, f"--results={tmp_path}"])
    assert result.exit_code == 0, result.output
    rows = [json.loads(line) for line in (tmp_path / "programs.jsonl").read_text().splitlines()]
    assert [row["clients"] for row in rows] == [1, 2] * 17
    assert all(row["us"] > row["client_us"] > 0 for row in rows)
    assert all(f"| {row['program']} | " in result.stdout for row in rows)
