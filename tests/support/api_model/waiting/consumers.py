"""A change reaches the consumers that wait for it, also soon after a fault."""

from functools import partial

import kvorum
from tests.support.api_model.calls.listings import text_of
from tests.support.api_model.model import bounds
from tests.support.api_model.model.history import SECOND, Mismatch
from tests.support.api_model.waiting.scene import waiting_step

KEYS = 16
# The writer goes on for this long after the cluster must have recovered from the last fault.
HEALTHY_US = 4 * SECOND
LONGEST_US = 60 * SECOND
# The value that tells the consumers to end.
LAST = -1


@waiting_step
def write_to_waiting_consumers(scene):
    """A consumer waits at each node, while a writer changes keys now and then."""
    random, program = scene.random, scene.program
    kind = random.choice(("changes", "changes", "follow", "follow", "wait"))
    scene.create_table("atomic" if kind == "changes" else random.choice(("atomic", "lww")))
    writer, *readers = scene.start_processes([0, *(scene.nodes or [0])])
    prompt_us = bounds.PROMPT_US + bounds.NON_OWNER_US * (kind == "wait")
    # For each consumer, the highest number that it has received for each key.
    received = {reader: {} for reader in readers}
    is_over = False

    def changes_of(reader):
        table = reader.client.table(scene.name, values=kvorum.JSON)
        if kind == "wait":
            found = None
            while found := table.wait("0", found):
                yield "0", found.value
            return
        name = f"reader{readers.index(reader)}"
        with table.changes(name) if kind == "changes" else table.follow(name) as changes:
            for change in changes:
                yield text_of(change.key), change.value

    def consume(reader):
        while not is_over:
            with scene.despite_faults(reader):
                for key, number in changes_of(reader):
                    received[reader][key] = max(number, received[reader].get(key, 0))
                    if number == LAST:
                        return
            program.sleep(SECOND // 10)

    def write_and_check(key):
        began, number = scene.now, program.new_number()
        with scene.despite_faults():
            table.set(key, number)
            program.sleep(prompt_us)
            late = [one.client.io.name for one in readers if received[one].get(key, 0) < number]
            if late and program.is_healthy_since(began):
                raise Mismatch(f"late change: {kind} of {late} lacks the write of {key} at {began}")

    def write():
        nonlocal is_over
        program.sleep(bounds.PROMPT_US)
        end = min(max(program.faults.healthy_at(at) for at in fault_times), scene.now + LONGEST_US)
        try:
            while scene.now < max(end, scene.began) + HEALTHY_US:
                keys = (
                    [0] if kind == "wait" else random.sample(range(KEYS), random.choice((1, 1, 6)))
                )
                program.together([partial(write_and_check, str(key)) for key in keys])
                program.sleep(random.choice((0, SECOND // 2)))
        except Mismatch as error:
            program.fail(str(error))
        is_over = True
        program.wait_until_healthy()
        program.insist(partial(table.set, "0", LAST))

    table = writer.client.table(scene.name, values=kvorum.JSON)
    fault_times = [scene.now + step * SECOND for step in range(10)]
    program.together([write, *[partial(consume, reader) for reader in readers]])
