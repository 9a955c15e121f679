"""Plans that run steps in all their cases, each on a table of its own.

Nothing else writes to such a table, so the model knows the exact results. ``Program.perform`` runs
the tour of a step if the kind of the work ends with ``ALL_CASES``.
"""

from dataclasses import replace

from kvorum.model.quorum import Durability
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault, PlannedWork, TablePlan
from tests.support.api_model.calls.all_steps import STEPS
from tests.support.api_model.encodings import ENCODINGS, JSON_NUMBERS
from tests.support.api_model.model.tables import RECORD_KEYS
from tests.support.api_model.program import ALL_CASES

# The record has a sort key, and its key has other records, so a call that ignores it is noticed.
KEY = RECORD_KEYS.index(("r", "1"))
# The time in which the nodes notice a network partition.
DETECTION_US = 3 * SECOND
# The steps whose calls the other interfaces can express. Those that judge the most parameters come
# first, because the search for a tour that notices a dropped parameter follows this order.
HTTP_KINDS = (
    "give_a_setting", "read_with_bad_option", "write_with_bad_option", "use_context_of_another_key",
    "get", "set_value", "put", "write_with_context", "put_if_absent", "delete", "touch", "wait",
    "get_many", "write_many", "delete_many", "read", "change", "remove_with_quorum",
    "touch_elements", "clear", "add_to_counter", "list_keys", "read_range", "create_table",
    "set_table", "list_tables", "drop_table_by_id", "read_feed_from_now", "add",
)  # fmt: skip
COMMAND_KINDS = (
    *HTTP_KINDS, "use_key_commands", "add_to_hex_key", "import_foreign_files",
    "export_some_keys", "undo_some_keys", "resume_feed", "resume_consumer", "resume_trigger",
    "trigger_with_batches", "retry_failing_change", "wait_for_failing_change",
    "choose_dead_letters",
)  # fmt: skip


def plan_tour(table_type, kinds=STEPS, members=1, encodings=JSON_NUMBERS, **settings):
    """Plan the tours of those ``kinds`` of steps that apply to a type of table.

    The plan's seed is the number of its ``encodings``.
    """
    n = min(members, 3)
    default = TablePlan("default", n // 2 + 1, n // 2 + 1, Durability.ONE)
    # The table demands no sync, so a call that ignores its own ``durability`` is noticed.
    table = replace(default, durability=Durability.NONE, **settings)
    kinds = [kind for kind in kinds if table_type in STEPS[kind].types]
    tables = [replace(table, name=f"{table_type}{number}") for number in range(len(kinds))]
    work = [
        PlannedWork(0, 1, kind + ALL_CASES, table.name, KEY)
        for kind, table in zip(kinds, tables, strict=True)
    ]
    seed, tables = ENCODINGS.index(encodings), (default, *tables)
    return Plan(
        seed,
        members,
        n,
        4,
        tables,
        clients=2,
        keys=len(RECORD_KEYS),
        work=tuple(work),
    )


def plan_tour_in_partition(table_type, kinds, fault_kind="cut_pair", node=0, **settings):
    """Plan tours on four nodes, with a client on each. By default, two cannot reach each other.

    The replicas then differ, a listing gathers its pages from several nodes, and a sloppy quorum
    uses a fallback node.
    """
    plan = plan_tour(table_type, kinds, members=4, **settings)
    creations = [replace(work, kind="create_table") for work in plan.work]
    tours = [replace(work, at=SECOND + DETECTION_US) for work in plan.work]
    fault = PlannedFault(SECOND, fault_kind, node, node + 1, duration=DETECTION_US + 3 * SECOND)
    work = (*creations, *tours)
    return replace(plan, partitions=16, clients=4, only_given=True, work=work, faults=(fault,))


def plans_by_step(table_types, kinds=STEPS):
    """Return a plan for each step on each type of table, so that a tour can be repeated alone."""
    return {
        f"{kind} on {table_type}": plan_tour(table_type, [kind])
        for kind in kinds
        for table_type in table_types
        if table_type in STEPS[kind].types
    }
