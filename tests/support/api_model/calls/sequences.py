"""Several writes of one record in a row. Without concurrency, the model knows the exact results."""

from dataclasses import replace

from tests.support.api_model.calls import NATIVE, REGISTERED, keys, step
from tests.support.api_model.model.history import SECOND

WRITES = (
    "set_value", "put", "delete", "update", "touch", "add", "change", "change", "like_a_set",
    "like_a_map", "touch_elements", "add_to_counter",
)  # fmt: skip
PAUSES_US = (0, 0, SECOND // 10, SECOND)


@step(NATIVE, weight=2)
def write_in_sequence(c):
    steps = [REGISTERED[name] for name in WRITES if c.table.resolution in REGISTERED[name].types]
    for chosen in c.random.choices(steps, k=c.random.randint(2, 6)):
        chosen.run(replace(c, sent_before=[]))
        c.program.sleep(c.random.choice(PAUSES_US))
        if c.chance(0.7):
            keys.get(c)
