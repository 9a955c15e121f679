"""Encodes a scrape in small parts, between which the node can serve requests."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from prometheus_client import CollectorRegistry, GCCollector, ProcessCollector
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector

from kvorum.api.admin.metrics.catalog import MetricDefinition, Scrape, describe
from kvorum.base.overrides import override

PART_LINES: Final = 100  # About a millisecond of work.
OPENMETRICS_END: Final = b"# EOF\n"
FAMILIES: Final[dict[str, Any]] = {
    "gauge": GaugeMetricFamily,
    "counter": CounterMetricFamily,
    "histogram": HistogramMetricFamily,
}


class _Part(Collector):
    """Some of the samples of one metric."""

    def __init__(self, metric: MetricDefinition) -> None:
        self.family = FAMILIES[metric.kind](metric.name, metric.meaning, labels=metric.labels)

    @override
    def collect(self) -> Iterable[Metric]:
        return [self.family]


def _parts_of(metric: MetricDefinition, scrape: Scrape) -> Iterator[_Part]:
    part = _Part(metric)
    for labels, value in metric.read(scrape):
        part.family.add_metric(labels, *(value if isinstance(value, tuple) else [value]))
        if len(part.family.samples) >= PART_LINES:
            yield part
            part = _Part(metric)
    if part.family.samples:
        yield part


class MetricsEncoder:
    """Encodes the metrics of a node, of its process and of Python's garbage collector."""

    def __init__(self) -> None:
        self._metrics = describe()
        self._process = CollectorRegistry(auto_describe=False)
        ProcessCollector(registry=self._process)
        GCCollector(registry=self._process)

    def parts(self, scrape: Scrape, encode: Callable[[Collector], bytes]) -> Iterator[bytes]:
        """Yield the parts of one document. ``encode`` is an encoder of ``prometheus_client``."""
        for metric in self._metrics:
            for number, part in enumerate(_parts_of(metric, scrape)):
                text = encode(part).removesuffix(OPENMETRICS_END)
                while number and text.startswith(b"#"):  # A metric has only one header.
                    text = text.partition(b"\n")[2]
                yield text
        yield encode(self._process)
