"""A leader whose disk is rolled back to the moment before its election does not reuse its term."""

from tests.support.scripts import Stage


def test_voter_reveals_the_rollback_of_a_term_that_has_just_begun():
    stage = Stage()
    stage.play("cluster a b c n=3 atomic=seats", "put a seats:k=first", "pass 3s")
    stage.play("kill a", "pass 2ms", "save b image", "put b seats:k=second", "pass 40ms")
    assert any("PutOk" in line for line in stage.take_lines()[-8:])
    stage.play("restore b", "start a 1ms", "start b 100ms")
    assert stage.world.process(2).node.rollbacks.detected_at
    stage.play("pass 5s", "get b seats:k", "pass 1s")
    assert any("Found second" in line for line in stage.take_lines())
