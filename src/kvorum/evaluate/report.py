"""The HTML report of ``kvorum evaluate``, with one section for each experiment."""

from collections.abc import Sequence
from html import escape
from typing import Final, NamedTuple

# The value of "origin" for results that depend on the machine. It appears in the output of
# ``kvorum evaluate --json``, so programs may depend on the text.
MACHINE: Final = "measured on this machine"
# The value of "origin" for results that depend only on the seed. Programs may depend on the text.
SEED: Final = "equal everywhere, by the seed"
DEFAULT_COLUMNS: Final = ("", "kvorum", "Dynamo paper")


class Section(NamedTuple):
    """The description and results of one experiment."""

    number: str  # section number in the paper, or empty if there is none
    title: str
    origin: str  # ``MACHINE`` if the results depend on the machine, otherwise ``SEED``
    text: str
    rows: Sequence[Sequence[str]]
    picture: str = ""  # The chart as an SVG document, or empty if there is none.
    columns: Sequence[str] = DEFAULT_COLUMNS


def percent(part: float, whole: float = 1.0) -> str:
    """Format a fraction as a percentage with up to two decimals."""
    share = 100 * part / whole if whole else 0.0
    return f"{share:.2f}".rstrip("0").rstrip(".") + " %"


def milliseconds(microseconds: float) -> str:
    """Format a duration in milliseconds, with fewer decimals for larger values."""
    value = microseconds / 1000
    digits = 0 if value >= 100 else 1 if value >= 10 else 2
    return f"{value:.{digits}f} ms"


STYLE: Final = """
body { margin: 0 auto; padding: 2rem 1.2rem 4rem; max-width: 46rem; color: #222; background: #fff;
  font: 16px/1.5 system-ui, sans-serif; }
h1 { font-size: 1.7rem; line-height: 1.2; margin: 0 0 .6rem; }
h2 { font-size: 1.25rem; margin: 3rem 0 .3rem; }
h2 span { color: #777; font-weight: normal; margin-right: .4rem; }
p { margin: .4rem 0 1rem; }
.by { display: inline-block; font-size: .8rem; padding: .1rem .6rem; border-radius: 1rem;
  background: #e7f1e8; color: #1b5e2b; }
.by.machine { background: #fdeedd; color: #8a4700; }
table { border-collapse: collapse; width: 100%; font-size: .92rem; }
th, td { text-align: left; padding: .3rem .8rem .3rem 0; border-bottom: 1px solid #e4e4e4;
  vertical-align: top; }
th { font-weight: 600; }
th { vertical-align: bottom; }
td + td { white-space: nowrap; }
svg { display: block; width: 100%; height: auto; margin: 0 0 1rem; }
"""


def draw_page(sections: Sequence[Section], about: str) -> str:
    """Return the report as HTML. ``about`` describes where and how the results were produced."""
    parts = [
        "<!doctype html>",
        '<html lang="en"><meta charset="utf-8">',
        '<meta name="viewport" content="width=device-width">',
        f"<title>kvorum and the Dynamo paper</title><style>{STYLE}</style>",
        "<h1>The Dynamo paper, repeated with kvorum</h1>",
        f"<p>{escape(about)}</p>",
    ]
    for section in sections:
        kind = "by machine" if section.origin == MACHINE else "by"
        number = f"<span>{section.number}</span>" if section.number else ""
        parts += [
            f"<h2>{number}{escape(section.title)}</h2>",
            f'<div class="{kind}">{escape(section.origin)}</div>',
            f"<p>{escape(section.text)}</p>",
            section.picture,
            _table(section),
        ]
    return "\n".join([*parts, "</html>", ""])


def _table(section: Section) -> str:
    head = "".join(f"<th>{escape(column)}</th>" for column in section.columns)
    rows = "".join(
        "<tr>" + "".join(f"<td>{escape(cell)}</td>" for cell in row) + "</tr>"
        for row in section.rows
    )
    return f"<table><tr>{head}</tr>{rows}</table>"
