"""Draw line charts as SVG, in one or more panels that share their axes and legend."""

from collections.abc import Iterable, Mapping, Sequence
from html import escape
from math import ceil, floor, log10
from typing import Final, NamedTuple

COLOURS: Final = ("#b35806", "#8073ac", "#4393c3", "#1b7837")
WIDTH: Final = 200  # width of each panel if there are several
WIDE: Final = 640  # width of a single panel
HEIGHT: Final = 200
GAP: Final = 34
LEFT: Final = 52
TOP: Final = 56
BOTTOM: Final = 46
UNITS: Final = ((1_000_000, "M"), (1_000, "k"), (1, ""))


class Panel(NamedTuple):
    """One chart: its title, the points of each named line, and optional reference values."""

    title: str
    lines: Mapping[str, Sequence[tuple[float, float]]]
    marks: Mapping[str, float] = {}  # y values of dashed horizontal lines, by label
    has_dots: bool = True  # whether each point is marked


class Axis(NamedTuple):
    """One axis of a chart, with its label, ticks and scale."""

    label: str
    ticks: Sequence[float]  # the first and last ticks are the ends of the axis
    is_log: bool = False
    digits: int = 0  # fixed number of decimals in labels; 0 formats them automatically

    def text(self, value: float) -> str:
        for unit, name in UNITS:
            if value >= unit and not self.digits:
                return f"{value / unit:g}{name}"
        return f"{value:.{self.digits}f}" if self.digits else f"{value:.3g}"

    def position(self, value: float) -> float:
        """Return the position of a value on the axis, from 0 to 1."""
        low, high = self.ticks[0], self.ticks[-1]
        if self.is_log:
            low, high, value = log10(low), log10(high), log10(value)
        return (value - low) / (high - low)


def share_axis(label: str) -> Axis:
    """Return an axis from 0 to 1."""
    return Axis(label, [tenth / 10 for tenth in range(0, 11, 2)], digits=1)


def low_axis(label: str, values: Iterable[float]) -> Axis:
    """Return a linear axis from 0 to a round number that is at least the largest value."""
    largest = max(values)
    step = 10.0 ** floor(log10(largest or 1))
    step = next(
        candidate for candidate in (step / 5, step / 2, step, 2 * step) if 6 * candidate >= largest
    )
    count = ceil(largest / step) or 1
    return Axis(label, [step * index for index in range(count + 1)])


def log_axis(label: str, values: Iterable[float]) -> Axis:
    """Return a logarithmic axis between the powers of ten that enclose all values."""
    numbers = list(values)
    low, high = floor(log10(min(numbers))), ceil(log10(max(numbers)))
    return Axis(label, [10.0**power for power in range(low, max(high, low + 1) + 1)], True)


def _text(x: float, y: float, text: str, anchor: str = "middle", more: str = "") -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}"{more}>{escape(text)}</text>'


def draw(panels: Sequence[Panel], x_axis: Axis, y_axis: Axis) -> str:
    """Return the panels as one SVG document."""
    panel_width = WIDTH if len(panels) > 1 else WIDE
    width = LEFT + len(panels) * (panel_width + GAP)
    height = TOP + HEIGHT + BOTTOM
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" '
        f'font-family="sans-serif" font-size="12" fill="#333">',
        f'<rect width="{width}" height="{height}" fill="#fff"/>',
        _text(width / 2, height - 8, x_axis.label),
        _text(-TOP - HEIGHT / 2, 14, y_axis.label, more=' transform="rotate(-90)"'),
    ]
    for index, name in enumerate(panels[0].lines):
        x = LEFT + index * (width - LEFT) / len(panels[0].lines)
        parts.append(f'<path d="M{x:.1f} 14h20" stroke="{COLOURS[index]}" stroke-width="3"/>')
        parts.append(_text(x + 26, 18, name, "start"))
    for number, panel in enumerate(panels):
        left = LEFT + number * (panel_width + GAP)
        parts += _panel(panel, left, panel_width, x_axis, y_axis, number == 0)
    return "\n".join([*parts, "</svg>", ""])


def _panel(
    panel: Panel, left: int, width: int, x_axis: Axis, y_axis: Axis, is_first: bool
) -> list[str]:
    parts = [_text(left + width / 2, TOP - 10, panel.title, more=' font-weight="bold"')]
    for tick in y_axis.ticks:
        y = TOP + HEIGHT * (1 - y_axis.position(tick))
        parts.append(f'<path d="M{left} {y:.1f}h{width}" stroke="#ddd"/>')
        if is_first:
            parts.append(_text(left - 6, y + 4, y_axis.text(tick), "end"))
    for tick in x_axis.ticks:
        parts.append(
            _text(left + width * x_axis.position(tick), TOP + HEIGHT + 16, x_axis.text(tick))
        )
    for colour, line in zip(COLOURS, panel.lines.values(), strict=False):
        points = [
            (left + width * x_axis.position(x), TOP + HEIGHT * (1 - y_axis.position(y)))
            for x, y in line
        ]
        path = "L".join(f"{x:.1f} {y:.1f}" for x, y in points)
        parts.append(f'<path d="M{path}" fill="none" stroke="{colour}" stroke-width="2"/>')
        if panel.has_dots:
            parts += [
                f'<circle cx="{x:.1f}" cy="{y:.1f}" r="3" fill="{colour}"/>' for x, y in points
            ]
    for name, value in panel.marks.items():
        y = TOP + HEIGHT * (1 - y_axis.position(value))
        parts.append(f'<path d="M{left} {y:.1f}h{width}" stroke="#333" stroke-dasharray="5 4"/>')
        parts.append(_text(left + width - 4, y - 5, name, "end"))
    return parts
