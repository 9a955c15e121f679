"""A bar chart that compares one measurement across several stores."""

from collections.abc import Mapping
from html import escape


def bars(values: Mapping[str, float], title: str) -> str:
    """Return the chart as SVG, with the shortest bar first."""
    scale = 360 / max(values.values())
    height = 40 + 24 * len(values)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 660 {height}" '
        'font-family="sans-serif" font-size="12" fill="#333">',
        f'<rect width="660" height="{height}" fill="#fff"/>',
        f'<text x="330" y="20" text-anchor="middle" font-weight="bold">{escape(title)}</text>',
    ]
    for index, (name, value) in enumerate(sorted(values.items(), key=lambda item: item[1])):
        y, width = 34 + 24 * index, scale * value
        colour = "#b35806" if name.startswith("kvorum") else "#4393c3"
        parts += [
            f'<text x="220" y="{y + 13}" text-anchor="end">{escape(name)}</text>',
            f'<rect x="226" y="{y}" width="{width:.1f}" height="18" fill="{colour}"/>',
            f'<text x="{232 + width:.1f}" y="{y + 13}">{value:.2f}</text>',
        ]
    return "\n".join([*parts, "</svg>", ""])
