"""The part of the pytest plugin for ``--kvorum-check``: its options, and its two plugin objects.

The package ``check`` does the work, and is imported only in a run with these options.
"""

import pytest

from kvorum.testing.dynamodb_plugin import is_checked


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("kvorum")
    group.addoption(
        "--kvorum-check",
        action="store_true",
        help="like --kvorum-dynamodb, but also find the lines that would go wrong on AWS; bugs "
        "fail the run, and risks are listed",
    )
    group.addoption(
        "--kvorum-fail-on-risks",
        action="store_true",
        help="like --kvorum-check, but risks fail the run too",
    )
    group.addoption(
        "--kvorum-fail-on-unproved",
        action="store_true",
        help="like --kvorum-check, but unproved findings, such as an ignored next page, fail the "
        "run too",
    )


def pytest_configure(config: pytest.Config) -> None:
    if not is_checked(config.option):
        return
    for other in ("--kvorum-strict", "--kvorum-strict-program"):
        if config.getoption(other):
            raise pytest.UsageError(
                f"--kvorum-check repeats tests with single behaviors of strict mode, and {other} "
                "applies all of them at once; pass only one of the two"
            )
    from kvorum.dynamodb.check.repeated.checker import Checker
    from kvorum.dynamodb.check.repeated.summary import Summary

    config.pluginmanager.register(Checker(config))
    config.pluginmanager.register(Summary(config))
