"""Test the simulated experiments, whose results depend only on the seed."""

import gc
from collections.abc import Iterator
from random import Random
from xml.etree import ElementTree

import pytest

from kvorum.evaluate import partitioning_strategies, scalability
from kvorum.evaluate.divergent_versions import count_versions
from kvorum.evaluate.experiments import run_experiments
from kvorum.evaluate.load_balance import count_unbalanced
from kvorum.evaluate.report import draw_page
from tests.support.command_line import kvorum


def test_simulated_shoppers_create_siblings_only_when_they_share_a_cart() -> None:
    assert count_versions(1, pause=0.02, seconds=1) == {1: 125, 2: 18}
    assert set(count_versions(1, pause=0.02, seconds=1, carts=3)) == {1}, (
        "each robot has its own cart"
    )


def test_partitioning_strategies_have_the_expected_efficiency() -> None:
    (row,) = partitioning_strategies.measure(
        partitioning_strategies.ComparisonSizes((30,), (4,), draws=2, seed=1)
    )
    assert [round(row[way], 3) for way in partitioning_strategies.STRATEGIES] == [
        0.517,
        0.518,
        0.853,
        0.985,
    ]


def test_fewer_nodes_are_out_of_balance_at_high_load_than_at_low_load() -> None:
    low, high = (count_unbalanced(Random(1), load, windows=2) for load in (1 / 8, 1))
    assert 0 < high < low / 2 < 0.2


@pytest.mark.long
def test_report_is_a_self_contained_html_page() -> None:
    sections = list(run_experiments(("6.2", "6.3", "growth"), effort=0.02, nodes=4, regions=2))
    assert [section.number for section in sections] == ["6.2", "6.2", "6.3", "", ""]
    assert sections[-2].title == "From 6 to 8 nodes in 2 regions"
    page = draw_page(sections, "about <this>")
    assert "about &lt;this&gt;" in page
    assert "99.94 %" in page
    assert page.count("<svg") == len(sections)
    assert "src=" not in page
    assert "href=" not in page
    for section in sections:
        assert section.rows
        assert len(ElementTree.fromstring(section.picture).findall("{*}circle")) > 1


def test_unwritable_output_file_is_reported_before_experiments_run() -> None:
    code, _, stderr = kvorum("evaluate", "--only", "6.3", "--output", "/nonexistent/page.html")
    assert (code, "No such file" in stderr) == (1, True)


@pytest.mark.long
def test_interrupted_growth_experiment_keeps_its_finished_results(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    done = scalability.measure_size(3, seed=1, effort=0.02)
    gc.enable()

    def interrupted(*_: object) -> Iterator[scalability.Size]:
        yield done
        raise KeyboardInterrupt

    monkeypatch.setattr(scalability, "measure_sizes", interrupted)
    sections = scalability.evaluate_growth(seed=1, effort=1.0, nodes_max=1000)
    assert [[row[0] for row in section.rows] for section in sections] == [["3"], ["3"]]


def test_large_clusters_get_a_time_and_memory_warning() -> None:
    assert not scalability.cost_warning(scalability.DEFAULT_NODES_MAX)
    assert "1000 nodes take about" in scalability.cost_warning(1000)
    assert scalability.sizes_up_to(500) == [3, 10, 30, 100, 300, 500]
