"""The sweep measures jobs, and summarizes and compares saved results. No test is timed."""

import shutil
from pathlib import Path

import msgspec
import pytest
from typer.testing import CliRunner, Result

from benchmarks.__main__ import app_of
from benchmarks.harness.results import ROOT
from benchmarks.sweep.meter import Job, Meter
from benchmarks.sweep.rows import Row, changes, summary
from tests.support.requirements import requires


def sweep(*arguments: object) -> Result:
    return CliRunner().invoke(app_of("sweep"), [*map(str, arguments)])


def rows_in(result: Result) -> list[Row]:
    return msgspec.json.Decoder(Row).decode_lines(result.stdout)


def row(title: str, servers_us: float, client_us: float = 0, servers_only: bool = False) -> Row:
    group, name = title.split("/")
    ratio = (servers_us + (0 if servers_only else client_us)) / 10
    return Row(group, name, "call", client_us, servers_us, "Redis", 10, servers_only, ratio, "0.1")


def saved(file: Path, *rows: Row) -> Path:
    file.write_bytes(msgspec.json.Encoder().encode_lines(rows))
    return file


@requires("linux", "redis")
def test_selected_job_is_measured_on_real_nodes_beside_redis():
    result = sweep("--quick", "--json", "--only", "expiry/get, lww")

    assert result.exit_code == 0, result.output
    [measured] = rows_in(result)
    assert (measured.title, measured.reference) == ("expiry/get, lww", "Redis GET")
    assert measured.ratio == pytest.approx(measured.cost_us / measured.reference_us)
    assert measured.servers_us > 0


@requires("linux")
def test_given_build_is_measured_and_its_failing_job_does_not_end_the_run(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
):
    ignored = shutil.ignore_patterns("__pycache__")
    package = shutil.copytree(ROOT / "src" / "kvorum", tmp_path / "kvorum", ignore=ignored)
    (package / "cli" / "main.py").write_text("def main():\n    print('another build')\n")
    with (package / "__init__.py").open("a") as file:
        file.write("\nimport sys\nassert sys.argv != ['-c']\n")  # This fails the first job.

    options = ["--only=start/import", "--only=start/--help", "--seconds=0", "--json"]
    result = sweep("--build", tmp_path, f"--results={tmp_path}", *options)

    assert result.exit_code == 1
    assert "start/import kvorum" in capfd.readouterr().err
    assert [(one.name, one.build) for one in rows_in(result)] == [("--help", "another build")]
    assert rows_in(sweep("--json", "--load", tmp_path / "sweep.jsonl")) == rows_in(result)


def test_meter_prepares_a_job_once_and_each_of_its_calls():
    events = []
    job = Job("job", events.append, setup=lambda: events.append("setup"))
    job.before = lambda: events.append("before")
    meter = Meter(budget_seconds=1, is_quick=False)

    assert meter.cost(job) is meter.cost(job)
    assert events == ["setup", "before", 0, "before", 1, "before", 2, "before", 3]


def test_interfaces_and_conditions_have_separate_summaries():
    rows = [row("python/a", 20), row("http/b", 100), row("cli/c", 101), row("tls/d", 500)]

    _, interfaces, large, _, conditions, other = summary(rows)

    assert ("3 rows is 10.00" in interfaces, large) == (True, str(rows[2]))
    assert ("1 rows is 50.00" in conditions, other) == (True, str(rows[3]))


def test_comparison_lists_the_common_rows_whose_counted_cost_has_changed():
    old = [row("cli/up", 10), row("cli/down", 10), row("http/same", 10, 1, True), row("cli/a", 1)]
    new = [row("cli/up", 10, 3), row("cli/down", 5), row("http/same", 12, 9, True), row("cli/b", 9)]

    listed = [line.split() for line in changes(new, old) if line.startswith(("cli/", "http/"))]

    assert listed == [["cli/up", "1.30", "1.00"], ["cli/down", "0.50", "1.00"]]


def test_saved_rows_are_selected_by_group_and_name_and_the_last_run_counts(tmp_path: Path):
    rows = [row("python/get", 1), row("python/set", 2), row("http/get", 3), row("python/get", 4)]
    file = saved(tmp_path / "rows.json", *rows)

    assert rows_in(sweep("--load", file, "--json", "--only", "python/ge")) == [rows[3]]


@pytest.mark.parametrize(
    ("option", "value"), [("--only", "pyton"), ("--only", "python/gte"), ("--against", "absent")]
)
def test_misspelled_selection_or_file_is_rejected(option: str, value: str, tmp_path: Path):
    result = sweep("--load", saved(tmp_path / "rows.json", row("python/get", 1)), option, value)

    assert result.exit_code == 2
    assert value in result.output
