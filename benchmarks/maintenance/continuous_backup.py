"""Measure a continuous backup, and restores to a point in time.

``continuous_backup_costs.py`` measures the CPU time that the backup adds to each put, the age of
the latest restorable time, a restore, and the gaps during a join. That takes about two minutes.
``long_history.py`` then measures recovery from a bucket with a history of 35 days.
"""

from typing import Annotated

import typer
from rich.console import Console

from benchmarks.harness.options import IsCompiled, Results, Seconds
from benchmarks.harness.results import RESULTS
from benchmarks.maintenance import continuous_backup_costs, long_history


def command(
    records: Annotated[
        int, typer.Option(min=1000, help="Records in the larger of the two data sets.")
    ] = continuous_backup_costs.Plan().records,
    rate: Annotated[
        float, typer.Option(min=0, help="Puts per second, or 0 for as many as possible.")
    ] = continuous_backup_costs.Plan().rate,
    seconds: Seconds = continuous_backup_costs.SAVE_SECONDS,
    history_records: Annotated[
        int, typer.Option(min=0, help="Records with a history of 35 days, or 0 to skip that part.")
    ] = long_history.Plan().records,
    only_history: Annotated[bool, typer.Option(help="Measure only the long history.")] = False,
    is_compiled: IsCompiled = False,
    results: Results = RESULTS,
) -> None:
    """Measure the cost of a continuous backup, and of a restore to a point in time."""
    plan = continuous_backup_costs.Plan(records, rate, seconds, is_compiled)
    if not only_history:
        continuous_backup_costs.run(plan, Console(), results)
    if history_records:
        long_history.run(long_history.Plan(history_records, is_compiled), Console(), results)
