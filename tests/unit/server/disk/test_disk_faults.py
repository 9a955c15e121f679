"""No read returns a wrong value after a fault in the files of a node with default settings.

The keys are longer than those that LMDB stores unchanged, and every Merkle leaf has too many
records for the sampled read checks. Reads go straight to the store, so no replica can help.
"""

import shutil
from collections import Counter
from random import Random

import pytest

from kvorum.base.config import NodeConfig
from kvorum.base.thresholds import CHECKED_LEAF_ROWS
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, make_topology
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS, engine_key
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.server.disk.datadir import DataDamaged, open_data
from kvorum.storage.engine import EngineDamaged
from kvorum.storage.flush import drain

MEMBER = Member(1, "a", "127.0.0.1", 7400)
TOPOLOGY = make_topology((MEMBER,), 1, 4, bytes(range(ENTROPY_BYTES)))
KEYS = sorted(
    engine_key(TOPOLOGY.hash_key, DEFAULT_TABLE_ID, b"key %d" % key, b"s" * 900 + b"%04d" % number)
    for key in range(10)
    for number in range(4 * CHECKED_LEAF_ROWS.value)
)
BLOCK_BYTES = 4096
TRIALS = 100
# The files with records, and the list of those files.
PATTERNS = ("engine*/*.sst", "engine*/*.sst", "engine*/*.log", "engine*/MANIFEST-*")


def open_default(data):
    return open_data(TOPOLOGY, MEMBER, data, "", NodeConfig(), tolerates_damage=False)


class History:
    """A data directory after several runs with overwrites and deletes, and finally a crash."""

    def __init__(self, folder):
        self.data, self.expected = folder / "crashed", {}
        self._random = Random(1)
        for run in range(4):
            opened = open_default(folder / "running")
            self._write(opened.store, KEYS if run == 0 else self._random.sample(KEYS, 150))
            # The contents that a lost write leaves in place. Sorted files are written only once,
            # so their lost blocks are zeros, as are those that were appended to other files.
            files = [file for file in folder.glob("running/engine*/*") if file.suffix != ".sst"]
            self.earlier = {file.name: file.read_bytes() for file in files}
            self._write(opened.store, self._random.sample(KEYS, 150))
            shutil.rmtree(self.data, ignore_errors=True)
            shutil.copytree(folder / "running", self.data)
            assert opened.close(0)

    def _write(self, store, keys):
        for key in keys:
            if key in self.expected and self._random.random() < 0.3:
                store.delete(key)
                del self.expected[key]
            else:
                # Equal sizes let a misdirected block fit the place of another.
                self.expected[key] = self._random.randbytes(200)
                store.put(key, self.expected[key])
        assert drain(store.buffer)

    def damage(self, data, fault, random):
        while True:
            file = random.choice(sorted(data.glob(random.choice(PATTERNS))))
            intact = file.read_bytes()
            content, at = bytearray(intact), random.randrange(len(intact))
            block = slice(at - at % BLOCK_BYTES, at - at % BLOCK_BYTES + BLOCK_BYTES)
            size = len(content[block])
            if fault == "flipped bit":
                content[at] ^= 1 << random.randrange(8)
            elif fault == "lost block":
                content[block] = self.earlier.get(file.name, b"")[block].ljust(size, b"\0")
            elif fault == "truncated file":
                del content[at:]
            else:
                other = random.choice(sorted(data.glob(random.choice(PATTERNS)))).read_bytes()
                start = random.randrange(0, len(other), BLOCK_BYTES)
                content[block] = other[start : start + size].ljust(size, b"\0")
            if content != intact:
                file.write_bytes(content)
                return f"{file.name} at {at}"

    def outcome(self, data):
        try:
            opened = open_default(data)
        except DataDamaged:
            return "refused"
        try:
            return self._read(opened.store)
        finally:
            opened.close(0)

    def _read(self, store):
        for key in KEYS:
            # An empty value says that the record is damaged.
            if store.get(key) not in (self.expected.get(key), b""):
                return "wrong get"
        for reverse in (False, True):
            try:
                rows = store.scan(SPACE_RECORDS, SPACE_HINTS, len(KEYS) + 1, reverse)
            except EngineDamaged:
                continue
            if rows != sorted(self.expected.items(), reverse=reverse):
                return "wrong scan"
        return "reported" if store.buffer.damage else "harmless"


@pytest.fixture(scope="module")
def history(tmp_path_factory):
    return History(tmp_path_factory.mktemp("history"))


def test_intact_files_return_every_record(history, tmp_path):
    assert history.outcome(shutil.copytree(history.data, tmp_path / "a")) == "harmless"


@pytest.mark.long
@pytest.mark.parametrize(
    "fault", ["flipped bit", "lost block", "misdirected block", "truncated file"]
)
def test_no_read_returns_a_wrong_value(history, tmp_path, fault):
    outcomes, random = Counter(), Random(fault)
    for _ in range(TRIALS):
        data = shutil.copytree(history.data, tmp_path / "a")
        place = history.damage(data, fault, random)
        outcome = history.outcome(data)
        assert not outcome.startswith("wrong"), place
        outcomes[outcome] += 1
        shutil.rmtree(data)
    assert outcomes["refused"] + outcomes["reported"] > TRIALS // 2
    # A truncated file is noticed at the start, and some of the other faults only by reads.
    assert outcomes["reported"] or fault == "truncated file"
