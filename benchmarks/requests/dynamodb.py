"""Compare the DynamoDB API with dynalite, an emulator that runs in one Node.js process.

``dynamodb_throughput.py`` measures the requests per second, and ``dynamodb_costs.py`` the CPU time
of the requests that applications send.
"""

from typing import Annotated

import typer
from rich.console import Console

from benchmarks.harness.options import IsCompiled, Keys, Results, Rounds
from benchmarks.harness.results import RESULTS
from benchmarks.requests import dynamodb_costs, dynamodb_throughput


def command(
    seconds: Annotated[int, typer.Option(min=1, help="Duration of each measurement.")] = 2,
    rounds: Rounds = 5,
    keys: Keys = 10_000,
    only: Annotated[
        str, typer.Option(help="A regular expression that selects workloads, or Throughput.")
    ] = "",
    scale: Annotated[float, typer.Option(help="Multiplies the size of each workload.")] = 1.0,
    is_compiled: IsCompiled = False,
    results: Results = RESULTS,
) -> None:
    """Compare the DynamoDB API's throughput and CPU time with dynalite's, if that is installed."""
    costs = dynamodb_costs.Plan(rounds, only, scale, is_compiled=is_compiled)
    if costs.selects("Throughput"):
        plan = dynamodb_throughput.Plan(seconds, rounds, keys, is_compiled=is_compiled)
        dynamodb_throughput.run(plan, Console(), results)
    if only != "Throughput":
        dynamodb_costs.run(costs, Console(), results)
