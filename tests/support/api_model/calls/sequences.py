"""Several writes of one record in a row. Without concurrency, the model knows the exact results."""

from dataclasses import replace

from tests.support.api_model.calls import NATIVE, REGISTERED, VALUES, elements, keys, step
from tests.support.api_model.calls.listings import list_records
from tests.support.api_model.model.history import SECOND
from tests.support.api_model.model.records import NAMES

WRITES = (
    "set_value", "put", "delete", "update", "touch", "add", "change", "change", "like_a_set",
    "like_a_map", "touch_elements", "add_to_counter",
)  # fmt: skip
PAUSES_US = (0, 0, SECOND // 10, SECOND)


def write_record(c):
    """Give the caller's record new contents, without any option."""
    c = keys.afterwards(c)
    if c.table.resolution in VALUES:
        keys.write_value(c)
    elif c.table.resolution == "counter":
        elements.add_amount(c, c.program.new_number())
    else:
        elements.write_elements(c, c.random.sample(NAMES, 2))


@step(NATIVE, weight=0.3, needs_records=False)
def fill(c):
    """Write all records of the program, so that listings and ranges have rows at their bounds."""
    for key in c.program.keys:
        write_record(c.at(key))


@step(NATIVE, weight=0.3, needs_records=False)
def write_and_list(c):
    """Write through one client, and list at once through each, while a replica may still lag."""
    fill(replace(c, client=c.choose("writer", c.program.clients)))
    for client in c.program.clients:
        list_records(replace(c, client=client), prefix="", options={})


@step(NATIVE, weight=2)
def write_in_sequence(c):
    steps = [REGISTERED[name] for name in WRITES if c.table.resolution in REGISTERED[name].types]
    for chosen in c.random.choices(steps, k=c.random.randint(2, 6)):
        chosen.run(replace(c, sent_before=[], cases=None))
        c.program.sleep(c.random.choice(PAUSES_US))
        if c.chance(0.7):
            keys.get(replace(c, cases=None))
