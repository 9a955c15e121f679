"""Which runs ``--kvorum-check`` asks for, and what it concludes, for models of tests."""

import itertools

import pytest

from kvorum.dynamodb.check.repeated.proof import Conclusion, Knowledge, Prover, Run
from kvorum.dynamodb.emulator.behaviors import Behavior
from kvorum.dynamodb.emulator.trial import Cause, Effect, Result

PAGE, BATCH = Cause("a.py:1", Behavior.SHORT_PAGES), Cause("a.py:2", Behavior.UNPROCESSED_ITEMS)
OWN_WRITE = Cause("a.py:3", Behavior.STALE_READS)
EARLIER_WRITE = Cause("a.py:4", Behavior.STALE_READS, is_between_calls=True)


def check(met, fails, knowledge=None):
    """Check a test that meets causes in order, and ends once ``fails`` holds for those so far.

    Returns the conclusion, the proved causes, whether the test fails, and the number of runs.
    """
    plan = Prover(knowledge or Knowledge(fails_on_risks=False)).plan()
    selection = next(plan)
    for number in itertools.count():
        result, occurred = Result(), set()
        for cause in met:
            if selection and selection.allows(cause):
                occurred.add(cause)
                result.effects.append(Effect(cause, "", "", is_handled=False))
            elif selection:
                result.prevented.append(cause)
            if has_failed := bool(fails(occurred, number)):
                break
        try:
            selection = plan.send(Run(number, has_failed, False, result, {}))
        except StopIteration as end:
            conclusion, shown, proofs = end.value
            assert not has_failed or conclusion is not Conclusion.CHECKED
            return conclusion, {one.effect.cause for one in proofs}, shown.has_failed, number + 1


def any_of(*causes):
    return lambda occurred, _: not occurred.isdisjoint(causes)


def test_correct_program_needs_one_run():
    assert check([PAGE, BATCH], any_of()) == (Conclusion.CHECKED, set(), False, 1)


def test_only_the_causes_that_fail_alone_are_proved_even_behind_another_failure():
    met = [BATCH, OWN_WRITE, PAGE, EARLIER_WRITE]
    assert check(met, any_of(*met[1:]))[:3] == (Conclusion.CHECKED, {*met[1:]}, True)


def test_stale_read_cannot_hide_a_bug_by_making_the_test_pass():
    result = check([OWN_WRITE, PAGE], lambda occurred, _: occurred == {PAGE})
    assert result[1:3] == ({PAGE}, True)


def test_failure_on_the_plain_node_blames_no_line():
    assert check([PAGE], lambda *_: True)[:3] == (Conclusion.FAILS_ANYWAY, set(), True)


@pytest.mark.parametrize(
    ("met", "fails"),
    [
        ([PAGE, BATCH], lambda occurred, _: len(occurred) == 2),
        ([PAGE], lambda _, number: number in (0, 2)),
        ([EARLIER_WRITE], lambda _, number: number > 0),
    ],
    ids=["needs two causes", "flaky", "passes only once"],
)
def test_test_without_a_proof_is_inconclusive_and_passes(met, fails):
    assert check(met, fails)[:3] == (Conclusion.INCONCLUSIVE, set(), False)


def test_known_bugs_fail_each_further_test_in_two_runs():
    knowledge, met = Knowledge(fails_on_risks=False), [EARLIER_WRITE, OWN_WRITE, PAGE]
    check(met, any_of(OWN_WRITE, PAGE), knowledge)
    assert check(met, any_of(OWN_WRITE, PAGE), knowledge)[1:] == ({OWN_WRITE}, True, 2)
    assert check(met, any_of(PAGE), knowledge)[1:3] == ({PAGE}, True)


@pytest.mark.parametrize(
    ("fails_on_risks", "second"), [(False, (set(), False, 1)), (True, ({EARLIER_WRITE}, True, 3))]
)
def test_known_risk_is_proved_again_only_if_risks_fail_tests(fails_on_risks, second):
    arguments = [EARLIER_WRITE], any_of(EARLIER_WRITE), Knowledge(fails_on_risks)
    assert check(*arguments)[1:3] == ({EARLIER_WRITE}, fails_on_risks)
    assert check(*arguments)[1:] == second
