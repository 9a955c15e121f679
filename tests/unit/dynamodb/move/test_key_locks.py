"""A page of a Scan never writes a key that another thread may have read later."""

from kvorum.dynamodb.move.remote.copier import KeyLocks


def test_page_omits_the_keys_that_were_held_while_it_was_read():
    locks = KeyLocks()
    with locks.holding(["before"]):
        pass
    with locks.holding(["still held"]), locks.scanning() as take:
        with locks.holding(["meanwhile"]):
            pass
        assert take(["before", "still held", "meanwhile", "other"]) == ["before", "other"]
    with locks.scanning() as take:
        assert take(["still held", "meanwhile", "other"]) == ["still held", "meanwhile", "other"]
