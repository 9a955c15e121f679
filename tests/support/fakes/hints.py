"""A fallback node that holds hints, for tests of hinted handoff and eviction."""

from kvorum.base.config import NodeConfig
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.protocol.hints.hint_store import Hints
from tests.support.fakes.recording import OneNode
from tests.support.records import BOOK


class HintHolder(OneNode):
    """Member 1 of four, with hints for member 2. ``hinted`` lists the keys of the hints."""

    def __init__(
        self,
        hints: int = 1,
        record: bytes = BOOK,
        w: int = 1,
        disks: int = 0,
        n: int = 3,
        config: NodeConfig | None = None,
    ) -> None:
        super().__init__(count=4, n=n, config=config)
        self.connect(3, 4)
        self.hinted = self.owned_keys(hints, owned=False)
        for name in self.hinted:
            assert self.keep(name, record, w=w, disks=disks) == 0, self.hints.refusal
            self.advance(10)
        self.env.sent.clear()

    @property
    def hints(self) -> Hints:
        return self.node.hints

    def keep(
        self, name: bytes, record: bytes = BOOK, owner: int = 2, w: int = 1, disks: int = 0
    ) -> int:
        """Store one more hint if there is room, and return the status code."""
        copy = encode_stored_record(NO_LOCAL_DOT, name, record)
        return self.hints.keep_hint(self.key(name), owner, w, disks, copy)
