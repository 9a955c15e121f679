"""Stored samples of the files and rows with which a node recognizes and repairs damage."""

from kvorum.simulator.runtime.disk import Disk
from kvorum.storage.damage_report import (
    RepairStage,
    Source,
    read_damage_report,
    write_damage_report,
)
from kvorum.storage.engines.memory import DurableMemoryEngine
from kvorum.storage.expected_rows import ExpectedRows
from kvorum.storage.synced_position import read_synced_position, write_synced_position
from kvorum.storage.write_buffer import WriteBuffer, add_checksum

SYNCED = b"\1cluster!\2\0data id1\3\0\0\0\0\0\0\0\x67\x12\0\0\0\0\0\0" + bytes.fromhex("93905caf")
DAMAGE = (
    b'{"format":1,"stage":"confirmed","reason":"a page is corrupt","found_at":1700000000,'
    b'"engine":"lmdb","refills":[1700000005],"archives":false}\n'
)
DAMAGE_AGAIN = DAMAGE.replace(
    b"}", b',"relapses":1,"sources":null,"earlier_sources":[],"votes":null}'
)
DAMAGE_2 = (
    b'{"format":2,"stage":"refilling","reason":"a page is corrupt","found_at":1700000000,'
    b'"engine":"lmdb","refills":[1700000005],"archives":false,"relapses":0,'
    b'"sources":[[[2,"0a0b0c0d0e0f1011",3,"1213141516171819",1]]],"earlier_sources":[],'
    b'"votes":["0102030405060708",3,"lAOTAADEAJMAAMQAxAA="]}\n'
)
ROWS = b"\x92\x81\xc4\5\0vote\xce\xe8\xb7\xbe\x43\x91\xc4\x0b\5\0\1\0\0\0\0\0\0\0\7"


def test_synced_position():
    disk, copy = Disk(), Disk()
    disk.write("synced", SYNCED)
    synced = read_synced_position(disk)
    assert synced == (b"cluster!", 2, b"data id1", 3, 4711)
    write_synced_position(copy, synced, 4711)
    assert copy.read("synced") == SYNCED
    for size in range(len(SYNCED)):
        disk.write("synced", SYNCED[:size])
        assert read_synced_position(disk) is None


def test_damage_report():
    disk = Disk()
    disk.write("damage.json", DAMAGE)
    report = read_damage_report(disk)
    assert (report.stage, report.refills) == (RepairStage.CONFIRMED, (1_700_000_005,))
    write_damage_report(disk, report.found_again())
    assert disk.read("damage.json") == DAMAGE_AGAIN
    assert read_damage_report(disk).relapses == 1


def test_sources_of_a_damage_report():
    disk = Disk()
    disk.write("damage.json", DAMAGE)
    assert read_damage_report(disk).needed_sources == ((),)
    disk.write("damage.json", DAMAGE_2)
    report = read_damage_report(disk)
    assert report.needed_sources == ((Source(2, "0a0b0c0d0e0f1011", 3, "1213141516171819", 1),),)
    assert (report.votes.disk, report.votes.epoch) == ("0102030405060708", 3)
    write_damage_report(disk, report)
    assert disk.read("damage.json") == DAMAGE_2


def test_expected_rows():
    engine, expected = DurableMemoryEngine(), ExpectedRows()
    assert ExpectedRows().load(WriteBuffer(engine), ROWS) == [b"\0vote"]
    engine.commit([], [], [(b"\0vote", add_checksum(b"\0vote", b"a"))])
    assert expected.load(WriteBuffer(engine), ROWS) == []
    assert expected.encoded() == ROWS
