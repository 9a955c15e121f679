"""What a simulated power loss leaves of a file."""

from random import Random

from kvorum.simulator.runtime.disk import Disk


def contents_after_power_losses(change):
    contents = set()
    for seed in range(100):
        disk = Disk()
        disk.write("file", b"synced")
        change(disk)
        disk.crash(Random(seed))
        contents.add(disk.read("file"))
    return contents


def test_power_loss_can_extend_a_file_without_writing_the_appended_data():
    contents = contents_after_power_losses(lambda disk: disk.open("file").append(b"x" * 1000))
    assert b"synced" + bytes(1000) in contents
    assert all(content.startswith(b"synced") for content in contents)


def test_power_loss_can_extend_an_overwritten_file_with_zeros():
    contents = contents_after_power_losses(lambda disk: disk.overwrite("file", b"new content"))
    assert contents == {b"synced", b"synced" + bytes(5), b"new content"}
