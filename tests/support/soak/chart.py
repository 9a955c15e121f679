"""Draws the resource usage of a soak run."""

from collections.abc import Callable, Sequence
from statistics import median

from kvorum.evaluate import plot
from tests.support.soak.resources import MB, Sample, cpu_per

POINTS = 60
WIDTH = plot.LEFT + plot.WIDE + plot.GAP
HEIGHT = plot.TOP + plot.HEIGHT + plot.BOTTOM
Line = list[tuple[float, float]]


def draw_chart(samples: Sequence[Sample]) -> str:
    """Return an SVG document with four charts. Each point is the median of consecutive samples."""
    step = max(len(samples) // POINTS, 1)
    groups = [samples[at : at + step + 1] for at in range(0, len(samples) - 1, step)]
    names = samples[0].processes

    def line(value: Callable[[Sample], float]) -> Line:
        return [(group[-1].minute, median(map(value, group[1:]))) for group in groups]

    def usage(name: str, field: str, unit: int = 1) -> Line:
        return line(lambda each: getattr(each.processes[name], field) / unit)

    def cpu(name: str) -> Line:
        return [(group[-1].minute, 1000 * cpu_per("requests", name, group)) for group in groups]

    disk = {
        "data directory": line(lambda each: each.disk_bytes / MB),
        "changes, which are kept for a day": line(lambda each: each.change_bytes / MB),
    }
    charts = [
        ("Memory", "MB", {name: usage(name, "memory_bytes", MB) for name in names}),
        ("Open files", "files and sockets", {name: usage(name, "files") for name in names}),
        ("Disk space of the node", "MB", disk),
        ("CPU time for each request to the cluster", "ms", {name: cpu(name) for name in names}),
    ]
    x_axis = plot.low_axis("minutes", [samples[-1].minute])
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {2 * WIDTH} {2 * HEIGHT}">']
    for at, (title, unit, lines) in enumerate(charts):
        y_axis = plot.low_axis(unit, [y for points in lines.values() for _, y in points])
        parts += [
            f'<svg x="{at % 2 * WIDTH}" y="{at // 2 * HEIGHT}" width="{WIDTH}" height="{HEIGHT}">',
            plot.draw([plot.Panel(title, lines)], x_axis, y_axis),
            "</svg>",
        ]
    return "\n".join([*parts, "</svg>\n"])
