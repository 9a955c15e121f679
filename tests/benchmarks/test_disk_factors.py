"""The factors with which the manual plans disks hold for a small load of each kind of data."""

import pytest
from typer.testing import CliRunner

from benchmarks.__main__ import app_of
from benchmarks.harness.results import ROOT
from benchmarks.large.data_kinds import KINDS
from benchmarks.large.disk_factors import Factors, measure
from tests.support.requirements import requires

LOAD_BYTES = 250_000  # The factors are up to 14% higher than with the benchmark's default.
TOLERANCE = 4 / 3


def documented_factors() -> dict[str, Factors]:
    """Read the manual's table. Data without stored changes has no figures in the last columns."""
    page = (ROOT / "docs/operate/production.md").read_text()
    table = page[page.index("| Data | LMDB | RocksDB |") :].partition("\n\n")[0]
    factors = {}
    for line in table.splitlines()[2:]:
        name, *cells = (cell.strip() for cell in line.split("|")[1:-1])
        figures = [float(cell) for cell in cells if cell]
        factors[name] = Factors(*figures[:2], *figures[-2:])
    return factors


def test_manual_and_benchmark_have_the_same_kinds_of_data():
    assert list(documented_factors()) == list(KINDS)


@requires("linux")
@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.parametrize("name", KINDS)
def test_documented_factor_is_within_a_third_of_the_measured_one(name: str):
    measured, documented = measure(KINDS[name], LOAD_BYTES), documented_factors()[name]
    for column, found, stated in zip(Factors._fields, measured, documented, strict=True):
        assert stated / TOLERANCE <= found <= stated * TOLERANCE, column


def test_unknown_kind_of_data_is_rejected():
    refused = CliRunner().invoke(app_of("disk-factors"), ["--only", "vektors"])
    assert refused.exit_code == 2
    assert "vektors" in refused.output
