"""ACL registers of users, permissions and limits merge to the same state in any order."""

from itertools import permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.model.rate_limits import BYTES, LIMITS, REQUESTS, subject_of
from kvorum.model.users import (
    EVERYTHING,
    KEYS_MAX,
    MONITOR,
    REMOVAL_SERIAL_GAP,
    USERS_MAX,
    AccessLevel,
    AclRegister,
    UserRegistry,
    register_error,
    removal_of,
    rights_text,
)

small = st.integers(0, 3)
users = st.builds(AclRegister, st.just("u"), st.just(""), small, small, small)
rights = st.builds(
    AclRegister,
    st.just("u"),
    st.sampled_from(["t", "s*"]),
    small,
    level=st.sampled_from(AccessLevel),
    version=st.tuples(small, small),
)
limits = st.builds(
    AclRegister,
    st.sampled_from([subject_of(b"table--1"), subject_of(b"table--2")]),
    st.sampled_from(LIMITS),
    last=small,
    version=st.tuples(small, small),
)


def registry_of(*registers: AclRegister) -> UserRegistry:
    registry = UserRegistry()
    for register in registers:
        registry.merge(register)
    return registry


@given(st.lists(users | rights | limits, min_size=1, max_size=4))
def test_user_registries_converge_regardless_of_merge_order_and_duplicates(
    registers: list[AclRegister],
) -> None:
    expected = registry_of(*registers)
    for order in permutations(registers):
        assert registry_of(*order, *order).all() == expected.all()
        assert registry_of(*order).version == expected.version
        assert registry_of(*order).limited_tables == expected.limited_tables


def test_concurrent_grant_and_revoke_on_different_tables_both_apply() -> None:
    user = AclRegister("u", "", 1, 1, 1)
    granted = AclRegister("u", "orders", 1, level=AccessLevel.WRITE, version=(1, 1))
    revoked = AclRegister("u", "orders", 1, version=(2, 1))
    other = AclRegister("u", "carts*", 1, level=AccessLevel.READ, version=(9, 2))
    registry = registry_of(user, granted, other, revoked)
    assert registry.rights("u") == [other]
    assert registry.level("u", "orders") == AccessLevel.NONE
    assert registry.level("u", "carts-1") == AccessLevel.READ


def test_revoked_key_is_not_restored_by_a_merge() -> None:
    first = AclRegister("u", "", 1, 1, 1)
    revoked = AclRegister("u", "", 1, 2, 2)
    assert registry_of(revoked, first).user("u") == revoked
    many = AclRegister("u", "", 1, 1, 9)
    user = registry_of(many, first).user("u")
    assert user.last - user.first + 1 == KEYS_MAX


def test_removed_user_stays_removed_and_is_recreated_without_permissions() -> None:
    user = AclRegister("u", "", 1, 1, 1)
    right = AclRegister("u", EVERYTHING, 1, level=AccessLevel.ADMIN, version=(5, 1))
    base = 1 + REMOVAL_SERIAL_GAP
    removed = AclRegister("u", "", base, base, base - 1)
    # A key that was added concurrently, on the other side of a network partition.
    concurrent = AclRegister("u", "", 1, 1, 2)
    registry = registry_of(user, right, removed, concurrent)
    assert registry.user("u") is None
    assert registry.users() == []
    assert registry.level("u", "t") == AccessLevel.NONE
    registry.merge(AclRegister("u", "", base, base, base))
    assert registry.users() == ["u"]
    assert registry.rights("u") == []


def test_monitoring_needs_the_monitor_permission_or_admin_on_all_tables() -> None:
    for tables, level, may_monitor in [
        (EVERYTHING, AccessLevel.WRITE, False),
        (EVERYTHING, AccessLevel.ADMIN, True),
        (MONITOR, 1, True),
    ]:
        right = AclRegister("u", tables, 1, level=AccessLevel(level))
        registry = registry_of(AclRegister("u", "", 1, 1, 1), right)
        assert (registry.level("u", MONITOR) >= AccessLevel.READ) == may_monitor
    assert rights_text(registry.rights("u")) == "monitor"
    assert rights_text([]) == "nothing"


def test_invalid_access_control_entry_is_reported() -> None:
    assert register_error(AclRegister("shop")) is None
    assert register_error(AclRegister(subject_of(b"table--1"), REQUESTS, last=5)) is None
    for register in (
        AclRegister("a.b"),
        AclRegister("u", "a*b"),
        AclRegister("u", "", -1),
        AclRegister(subject_of(b"table--1")),
        AclRegister(subject_of(b"table--1"), "orders"),
        AclRegister("@table", BYTES),
    ):
        assert register_error(register)


def test_access_level_cache_is_bounded_and_stays_correct() -> None:
    registry = registry_of(
        AclRegister("u", "", 1, 1, 1), AclRegister("u", "t*", 1, level=AccessLevel.READ)
    )
    for number in range(USERS_MAX + 9):
        assert registry.level("u", f"t{number}") == AccessLevel.READ
    assert len(registry._levels) <= USERS_MAX + 1


@pytest.mark.parametrize(
    ("table", "level"),
    [
        ("orders", AccessLevel.ADMIN),
        ("orders-2", AccessLevel.WRITE),
        ("order", AccessLevel.WRITE),
        ("order*", AccessLevel.WRITE),
        ("orde", AccessLevel.READ),
        ("o", AccessLevel.READ),
        ("old", AccessLevel.READ),
        ("carts", AccessLevel.NONE),
        ("payroll", AccessLevel.NONE),
        ("*", AccessLevel.NONE),
        ("", AccessLevel.NONE),
    ],
)
def test_level_is_the_highest_of_the_users_current_rights_that_cover_the_table(table, level):
    registry = UserRegistry()
    for register in [
        AclRegister("shop", "orders", 11, level=AccessLevel.ADMIN),
        AclRegister("shop", "", 11, 11, 11),
        AclRegister("shop", "order*", 11, level=AccessLevel.WRITE),
        AclRegister("shop", "o*", 11, level=AccessLevel.READ),
        AclRegister("shop", "ol*", 11, level=AccessLevel.NONE),
        AclRegister("shop", "c*", 1, level=AccessLevel.ADMIN),  # From before a removal.
        AclRegister("other", "", 1, 1, 1),
        AclRegister("other", "*", 1, level=AccessLevel.ADMIN),
    ]:
        registry.merge(register)
    assert registry.level("shop", table) == level


def test_registers_are_sorted_and_users_are_counted_in_any_order_of_merges():
    shop = AclRegister("shop", "", 1, 1, 1)
    registers = [
        AclRegister("shop-2", "", 1, 1, 1),
        AclRegister("shop", "b", 1, level=AccessLevel.READ),
        AclRegister("shop", "a", 1, level=AccessLevel.READ),
        shop,
        removal_of(shop),
    ]
    for order in permutations(registers):
        registry = UserRegistry()
        for register in order:
            registry.merge(register)
            assert registry.user_count == len(registry.users())
        assert registry.users() == ["shop-2"]
        subjects = [(register.user, register.tables) for register in registry.all()]
        assert subjects == [("shop", ""), ("shop", "a"), ("shop", "b"), ("shop-2", "")]


def test_pattern_that_matches_the_name_of_the_monitor_permission_does_not_grant_it() -> None:
    right = AclRegister("u", f"{MONITOR[0]}*", 1, level=AccessLevel.ADMIN)
    registry = registry_of(AclRegister("u", "", 1, 1, 1), right)
    assert registry.level("u", MONITOR) == AccessLevel.NONE
