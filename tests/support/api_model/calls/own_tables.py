"""Tables that only one step uses, for the options that need a prepared state.

Such a step runs only if no fault can disturb it, so it knows its exact results.
"""

from functools import wraps

import kvorum
from tests.support.api_model.calls import step
from tests.support.api_model.model.history import Mismatch


def undisturbed_step(types, weight=0.1):
    """Register a step that does nothing unless the cluster stays healthy."""

    def register(function):
        @wraps(function)
        def run(c):
            if c.program.is_healthy_until_end():
                function(c)

        return step(types, weight, needs_records=False)(run)

    return register


def new_name(c):
    return f"{c.table.name}-own{c.program.new_number()}"


def own_table(c, **settings):
    """Create a table of the same type as the caller's. Return it, opened with JSON values."""
    name = new_name(c)
    c.client.create_table(name, resolution=c.table.resolution, **settings)
    return c.client.table(name, values=kvorum.JSON)


def contents_of(table):
    """Return the value of each record of a table."""
    return {(one.key, one.sort_key): one.value for one in table.records()}


def expect(what, actual, expected):
    if actual != expected:
        raise Mismatch(f"wrong result: {what}: {actual!r} instead of {expected!r}")
