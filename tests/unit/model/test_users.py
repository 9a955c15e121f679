"""ACL registers of users, permissions and limits merge to the same state in any order."""

from itertools import permutations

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


def known(*registers: AclRegister) -> UserRegistry:
    registry = UserRegistry()
    for register in registers:
        registry.merge(register)
    return registry


@given(st.lists(users | rights | limits, min_size=1, max_size=4))
def test_every_order_and_repetition_comes_to_the_same(registers: list[AclRegister]) -> None:
    wanted = known(*registers)
    for order in permutations(registers):
        assert known(*order, *order).all() == wanted.all()
        assert known(*order).version == wanted.version
        assert known(*order).limited_tables == wanted.limited_tables


def test_changes_on_two_sides_of_a_cut_do_not_undo_each_other() -> None:
    user = AclRegister("u", "", 1, 1, 1)
    given_to = AclRegister("u", "orders", 1, level=AccessLevel.WRITE, version=(1, 1))
    taken = AclRegister("u", "orders", 1, version=(2, 1))
    other = AclRegister("u", "carts*", 1, level=AccessLevel.READ, version=(9, 2))
    registry = known(user, given_to, other, taken)
    assert registry.rights("u") == [other]
    assert registry.level("u", "orders") == AccessLevel.NONE
    assert registry.level("u", "carts-1") == AccessLevel.READ


def test_an_ended_key_never_comes_back() -> None:
    first = AclRegister("u", "", 1, 1, 1)
    ended = AclRegister("u", "", 1, 2, 2)
    assert known(ended, first).user("u") == ended
    many = AclRegister("u", "", 1, 1, 9)
    held = known(many, first).user("u")
    assert held.last - held.first + 1 == KEYS_MAX


def test_who_was_removed_is_gone_and_comes_back_without_rights() -> None:
    user = AclRegister("u", "", 1, 1, 1)
    right = AclRegister("u", EVERYTHING, 1, level=AccessLevel.ADMIN, version=(5, 1))
    base = 1 + REMOVAL_SERIAL_GAP
    removed = AclRegister("u", "", base, base, base - 1)
    # A key that was added concurrently, on the other side of a network partition.
    meanwhile = AclRegister("u", "", 1, 1, 2)
    registry = known(user, right, removed, meanwhile)
    assert registry.user("u") is None
    assert registry.users() == []
    assert registry.level("u", "t") == AccessLevel.NONE
    registry.merge(AclRegister("u", "", base, base, base))
    assert registry.users() == ["u"]
    assert registry.rights("u") == []


def test_only_who_may_do_everything_may_also_watch() -> None:
    for tables, level, watches in [
        (EVERYTHING, AccessLevel.WRITE, False),
        (EVERYTHING, AccessLevel.ADMIN, True),
        (MONITOR, 1, True),
    ]:
        right = AclRegister("u", tables, 1, level=AccessLevel(level))
        registry = known(AclRegister("u", "", 1, 1, 1), right)
        assert (registry.level("u", MONITOR) >= AccessLevel.READ) == watches
    assert rights_text(registry.rights("u")) == "monitor"
    assert rights_text([]) == "nothing"


def test_what_is_no_user_or_table_is_said() -> None:
    assert register_error(AclRegister("shop")) == ""
    assert register_error(AclRegister(subject_of(b"table--1"), REQUESTS, last=5)) == ""
    for register in (
        AclRegister("a.b"),
        AclRegister("u", "a*b"),
        AclRegister("u", "", -1),
        AclRegister(subject_of(b"table--1")),
        AclRegister(subject_of(b"table--1"), "orders"),
        AclRegister("@table", BYTES),
    ):
        assert register_error(register)


def test_levels_are_right_however_many_tables_are_asked_about() -> None:
    registry = known(
        AclRegister("u", "", 1, 1, 1), AclRegister("u", "t*", 1, level=AccessLevel.READ)
    )
    for number in range(USERS_MAX + 9):
        assert registry.level("u", f"t{number}") == AccessLevel.READ
    assert len(registry._levels) <= USERS_MAX + 1
