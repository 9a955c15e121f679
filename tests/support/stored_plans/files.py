"""Reads and writes stored plans, together with the comment that says what each one guards."""

from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path

from kvorum.simulator.plans.plan import Plan
from kvorum.simulator.plans.plan_file import read_plan, write_plan

PLANS = Path(__file__).parents[2] / "simulation" / "plans"
MISTAKES = PLANS / "mistakes"


def regression_files() -> list[Path]:
    """Return the files of the plans that must reach a probe."""
    return sorted(file for file in PLANS.rglob("*.toml") if file.parent != MISTAKES)


def mistake_files() -> list[Path]:
    return sorted(MISTAKES.glob("*.toml"))


@dataclass(frozen=True)
class StoredPlan:
    plan: Plan
    # The lines of the comment at the top of the file.
    comment: list[str]

    @classmethod
    def read(cls, file: Path) -> "StoredPlan":
        text = file.read_text(encoding="utf-8")
        lines = takewhile(lambda line: line.startswith("# "), text.splitlines())
        return cls(read_plan(text), [line.removeprefix("# ") for line in lines])

    def write(self, file: Path) -> None:
        file.write_text(write_plan(self.plan, self.comment), encoding="utf-8")

    @property
    def probe(self) -> str:
        return self._field("Probe")

    @property
    def generator(self) -> str:
        return self._field("Generator")

    def _field(self, name: str) -> str:
        prefix = f"{name}: "
        values = [line.removeprefix(prefix) for line in self.comment if line.startswith(prefix)]
        assert len(values) == 1, f"the plan's comment needs exactly one line '# {prefix}NAME'"
        return values[0]
