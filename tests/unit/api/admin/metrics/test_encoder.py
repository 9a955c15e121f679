"""A scrape of many tables consists of small parts that together form one valid document."""

import asyncio
from types import SimpleNamespace

import pytest
from prometheus_client import exposition, parser
from prometheus_client.openmetrics import exposition as openmetrics
from prometheus_client.openmetrics import parser as openmetrics_parser

from kvorum.api.admin import handlers
from kvorum.api.admin.metrics.catalog import begin_scrape
from kvorum.api.admin.metrics.encoder import PART_LINES, MetricsEncoder
from kvorum.api.admin.schemas import Request
from kvorum.model.tables import TableSettings
from kvorum.status.consumers import NO_CONSUMERS
from tests.support.fakes.admin import ADDRESS, idle_node, scraped_text
from tests.support.fakes.recording import OneNode

TABLES = 50


def add_table(one, number):
    table = TableSettings(f"tenant-{number}", number.to_bytes(8), 2, 2)
    one.node.registry.merge(table)
    one.env.counters.tables[table.id].put.durations[3] += 1


@pytest.fixture
def one():
    one = OneNode()
    for number in range(TABLES):
        add_table(one, number)
    return one


@pytest.mark.parametrize(
    ("writer", "reader"), [(exposition, parser), (openmetrics, openmetrics_parser)]
)
def test_parts_are_small_and_form_a_valid_document_while_tables_are_created(one, writer, reader):
    parts = []
    for part in MetricsEncoder().parts(
        begin_scrape(idle_node(one), NO_CONSUMERS), writer.generate_latest
    ):
        assert part.count(b"\n") < 2 * PART_LINES
        parts.append(part)
        add_table(one, TABLES + len(parts))
    families = list(reader.text_string_to_metric_families(b"".join(parts).decode()))
    (durations,) = [each for each in families if each.name == "kvorum_request_duration_seconds"]
    counts = {s.labels["table"]: s.value for s in durations.samples if s.name.endswith("_count")}
    assert all(counts[f"tenant-{number}"] == 1 for number in range(TABLES))


def test_series_that_were_never_used_are_left_out(one):
    text = scraped_text(idle_node(one))
    assert text.count('outcome="refused"') == TABLES
    for unused in ('outcome="conflict"', 'operation="get"', 'table="default"'):
        assert unused not in text


def test_event_loop_runs_between_the_parts(one, monkeypatch):
    monkeypatch.setattr(handlers, "SCRAPE_STEP_SECONDS", 0)

    async def count_iterations():
        api = handlers.Api(idle_node(one), ADDRESS, SimpleNamespace(client=None))
        scrape = asyncio.create_task(api.metrics(Request({}, {})))
        iterations = 0
        while not scrape.done():
            await asyncio.sleep(0)
            iterations += 1
        return iterations, scrape.result().body.count(b"\n")

    iterations, lines = asyncio.run(count_iterations())
    assert iterations > lines / PART_LINES
