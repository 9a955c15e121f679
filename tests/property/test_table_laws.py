"""Table registries that receive the same settings converge, in any order and with duplicates."""

from random import Random

from hypothesis import given
from hypothesis import strategies as st

from kvorum.model.quorum import Resolution
from kvorum.model.table_registry import TableRegistry
from kvorum.model.tables import ExtraOption, TableSettings

versions = st.builds(
    TableSettings,
    name=st.sampled_from(["carts", "users"]),
    id=st.sampled_from([b"table--1", b"table--2", b"table--3", b"default\0"]),
    r=st.integers(1, 3),
    w=st.integers(1, 3),
    resolution=st.sampled_from(Resolution),
    version=st.tuples(st.integers(0, 3), st.integers(1, 2)),
    dropped=st.booleans(),
    extra=st.lists(
        st.builds(
            ExtraOption,
            name=st.sampled_from(["tier", "weight"]),
            value=st.sampled_from([None, 2, "cold"]),
            version=st.tuples(st.integers(0, 3), st.integers(1, 2)),
        ),
        max_size=2,
    ).map(tuple),
)
update_lists = st.lists(versions, max_size=12)


def observable_state(registry: TableRegistry) -> tuple[object, ...]:
    """Return everything that callers can observe about a registry."""
    return (
        registry.all_settings(),
        registry.tables(),
        [registry.by_name(name) for name in ("carts", "users")],
        [registry.conflicts(name) for name in ("carts", "users")],
    )


@given(update_lists, st.randoms(use_true_random=False))
def test_registry_is_independent_of_update_order_and_duplicates(
    first: list[TableSettings], random: Random
) -> None:
    shuffled = first + first[::2]
    random.shuffle(shuffled)
    assert observable_state(TableRegistry(first)) == observable_state(TableRegistry(shuffled))


@given(update_lists, update_lists, update_lists)
def test_registry_merge_is_associative(
    first: list[TableSettings], second: list[TableSettings], three: list[TableSettings]
) -> None:
    left = TableRegistry([*TableRegistry([*first, *second]).all_settings(), *three])
    right = TableRegistry([*first, *TableRegistry([*second, *three]).all_settings()])
    assert observable_state(left) == observable_state(right)


@given(update_lists)
def test_merge_returns_whether_the_registry_changed(settings: list[TableSettings]) -> None:
    registry = TableRegistry()
    for update in settings:
        before = observable_state(registry)
        assert registry.merge(update) == (observable_state(registry) != before)
        assert not registry.merge(update)


@given(update_lists)
def test_lookups_by_name_and_id_agree_with_the_live_tables(settings: list[TableSettings]) -> None:
    registry = TableRegistry(settings)
    live = [update for update in registry.all_settings() if not update.dropped]
    assert sorted(live, key=lambda table: (table.name, table.id)) == registry.tables()
    for name in ("carts", "users"):
        named = [table for table in registry.tables() if table.name == name]
        assert registry.by_name(name) == (named[0] if named else None)
        assert registry.conflicts(name) == (tuple(named) if len(named) > 1 else ())
    for update in settings:
        live_table = registry.live(update.id)
        assert live_table is None or not live_table.dropped
