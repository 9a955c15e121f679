"""How much room a store has, with each kind of engine."""

import os
import zlib

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kvorum.model.keyspace import KEY_PEAK
from kvorum.server.disk import ballast
from kvorum.storage.flush import drain
from kvorum.storage.space import RETURN_INTERVALS
from tests.support.fakes.volume import MB, Volume


@pytest.mark.parametrize(
    ("sizes", "level"),
    [
        ({"used": 8600, "free": 1400}, "AMPLE"),
        ({"used": 9600, "free": 400}, "LOW"),
        ({"used": 9700, "free": 300}, "FULL"),
        ({"used": 9900, "free": 100}, "CRITICAL"),
        ({"used": 1, "free": 20}, "AMPLE"),
        ({"used": 9700, "free": 300, "reusable": 2000}, "AMPLE"),
        ({"used": 9990, "free": 10, "reusable": 2000}, "CRITICAL"),
        ({"used": 4900, "free": 5100, "compaction": 4900}, "FULL"),
        ({"used": 4000, "free": 2500, "compaction": 4000, "temporary": 3500}, "AMPLE"),
    ],
)
def test_level_follows_the_room_for_new_records(sizes, level):
    assert Volume().level(**sizes) == level


def test_configured_reserve_replaces_the_space_for_compactions():
    volume = Volume()
    volume.restart(reserve=100)
    assert volume.level(7000, 3000, compaction=7000) == "AMPLE"


def test_largest_record_leaves_room_to_flush_the_buffered_ones():
    volume = Volume()
    volume.level(9970, 30)
    assert volume.meter.record_bytes_max == pytest.approx(10 * MB, rel=0.1)
    volume.buffer.put(KEY_PEAK, bytes(6 * MB))
    volume.meter.measure(None)
    assert volume.meter.record_bytes_max == pytest.approx(4 * MB, rel=0.3)


def test_largest_record_fits_into_the_log_however_many_pages_the_engine_can_reuse():
    volume = Volume()
    assert volume.level(188, 12, reusable=150) == "AMPLE"
    assert volume.meter.record_bytes_max == pytest.approx(11.25 * MB, rel=0.01)


def test_level_does_not_flap_at_its_threshold():
    volume = Volume()
    levels = [volume.level(10_000 - free, free) for free in (315, 310, 315, 340)]
    assert levels == ["LOW", "FULL", "FULL", "LOW"]


@given(st.integers(0, 1 << 22), st.integers(1, 1 << 12))
def test_store_that_accepts_new_data_can_flush_its_largest_buffer(used, free):
    volume = Volume()
    if volume.level(used, free) in ("AMPLE", "LOW"):
        assert volume.buffer.freeze_bytes < volume.buffer.limit_bytes < volume.free // 2


def test_deletes_that_free_no_whole_page_make_room_even_after_a_restart():
    volume = Volume()
    assert volume.level(9700, 300, data=6000) == "FULL"
    assert volume.buffer.get(KEY_PEAK) == bytes.fromhex("0000405e02000000 0000007701000000")
    volume.restart()
    assert volume.level(9700, 300, data=4000) == "AMPLE"
    # A compaction returns that space, which must not count again when other files take it.
    assert volume.level(6500, 200, data=4000) == "FULL"


def test_free_pages_stop_counting_if_the_engine_grows_into_the_reserve():
    volume = Volume()
    assert volume.level(9700, 300, reusable=2000) == "AMPLE"
    assert volume.level(9800, 200, reusable=2000) == "FULL"
    assert volume.level(9800, 200, reusable=4000) == "AMPLE"


@pytest.mark.parametrize(
    "removal", [{"reusable": 4000, "data": 6000}, {"reusable": 2000, "data": 4000}]
)
def test_free_pages_keep_counting_if_removals_make_the_engine_grow(removal):
    volume = Volume()
    assert volume.level(9700, 300, reusable=2000, data=6000) == "AMPLE"
    assert volume.level(9800, 200, **removal) == "AMPLE"


def test_output_of_a_finished_compaction_does_not_count_as_room():
    volume = Volume()
    assert volume.level(4000, 2000, compaction=4000, temporary=4000) == "AMPLE"
    # The compaction ends, and another program takes some of the space. No flush follows.
    volume.sizes, volume.free = volume.sizes._replace(temporary_bytes=0), 4200 * MB
    for _ in range(RETURN_INTERVALS):
        volume.meter.on_probe_interval()
    volume.meter.measure(None)
    assert volume.meter.level.name == "FULL"


def test_disk_stays_full_while_the_file_system_has_not_counted_the_output_of_a_compaction():
    volume = Volume()
    # The file system updates its free space only after every third step.
    for written in range(0, 4900, 400):
        free = 5100 - written // 1200 * 1200
        assert volume.level(4900, free, compaction=4900, temporary=written) == "FULL"
        assert volume.meter.room == pytest.approx(200 * MB, abs=MB)


def test_space_that_is_freed_during_a_compaction_counts_as_room():
    volume = Volume()
    assert volume.level(4900, 3100, compaction=4900, temporary=2000) == "FULL"
    assert volume.level(4900, 3000 + 1500, compaction=4900, temporary=2100) == "AMPLE"
    assert volume.level(4900, 5100 + 1500, compaction=4900) == "AMPLE"
    assert volume.meter.room == pytest.approx(1700 * MB, abs=MB)


def test_disk_is_not_full_while_the_file_system_removes_the_input_of_a_compaction():
    volume = Volume()
    assert volume.level(4500, 2500, compaction=4500, temporary=3000) == "LOW"
    levels = [volume.level(3000, free, compaction=3000) for free in [2500] * 10 + [7000]]
    assert set(levels) == {"AMPLE"}


@pytest.mark.parametrize("free", [200, 10])
def test_half_empty_disk_is_not_full_if_the_file_system_preallocates_the_other_half(free):
    volume = Volume()
    assert volume.level(4900, 5100) == "AMPLE"
    preallocated = 5000 - free
    assert volume.level(10_000 - free, free, preallocated, preallocated=preallocated) == "AMPLE"
    assert volume.level(10_000 - free, free, 100, preallocated=100) in ("FULL", "CRITICAL")


def test_measurement_is_outdated_after_a_flush_has_emptied_the_buffer():
    volume = Volume()
    volume.level(1, 100)
    volume.buffer.put(b"\x01key", b"value")
    assert not volume.meter.is_outdated
    assert drain(volume.buffer)
    assert volume.meter.is_outdated


def with_obsolete_rows(size):
    volume = Volume()
    volume.meter.estimate_gain = lambda _: size * MB
    return volume


@pytest.mark.parametrize(
    ("used", "obsolete", "level", "lasting", "needs_room"),
    [
        (3600, 600, "AMPLE", "AMPLE", False),
        (4400, 1400, "AMPLE", "AMPLE", True),
        (4900, 1900, "FULL", "AMPLE", True),
        (4900, 200, "FULL", "LOW", True),
        (4900, 20, "FULL", "FULL", False),
        (7000, 3000, "CRITICAL", "CRITICAL", False),  # The compaction's output would not fit.
    ],
)
def test_obsolete_rows_make_writes_wait_only_if_a_compaction_makes_room(
    used, obsolete, level, lasting, needs_room
):
    volume = with_obsolete_rows(obsolete)
    assert volume.level(used, 10_000 - used, compaction=used) == level
    assert (volume.meter.lasting_level.name, volume.meter.needs_room) == (lasting, needs_room)


@given(st.lists(st.tuples(st.integers(4780, 4900), st.sampled_from([0, 30, 50, 2000])), max_size=5))
@example([(4900, 2000), (4840, 0)])
def test_writes_never_wait_unless_a_compaction_is_due(readings):
    volume = Volume()
    for used, obsolete in readings:
        volume.meter.estimate_gain = lambda _, obsolete=obsolete: obsolete * MB
        volume.level(used, 10_000 - used, compaction=used)
        meter = volume.meter
        assert meter.level == meter.lasting_level or meter.needs_room


def test_lasting_level_stays_while_obsolete_rows_accumulate():
    volume, levels = Volume(), set()
    for obsolete in range(0, 200, 10):
        volume.meter.estimate_gain = lambda _, obsolete=obsolete: obsolete * MB
        volume.level(4330 + obsolete, 5670 - obsolete, compaction=4330 + obsolete)
        levels.add(volume.meter.lasting_level.name)
    assert levels == {"AMPLE"}


def test_fast_writer_gets_room_throughout_a_compaction():
    volume, used, written = with_obsolete_rows(1400), 4400, []
    for merged in range(0, 3000, 100):
        sizes = {"compaction": used, "temporary": merged, "merged": merged}
        assert volume.level(used, 10_000 - used - merged, **sizes) == "AMPLE"
        written.append(volume.meter.pace.allowance // MB + 1)
        volume.meter.pace.allowance -= written[-1] * MB
        assert volume.meter.is_outdated
        used += written[-1]
        sizes["compaction"] = used
        assert volume.level(used, 10_000 - used - merged, **sizes) == "FULL"
        assert volume.meter.room > volume.meter.reserve
    assert min(written) > 2
    assert sum(written) > 0.8 * (10_000 - 2 * 4400 - 313) / 2


def test_store_waits_for_the_compaction_of_a_neighbor():
    volume, neighbor = Volume(), with_obsolete_rows(2000)
    for _ in range(2):
        neighbor.level(3900, 5100, compaction=3900)
        volume.meter.neighbors = {2: neighbor.meter.usage}
        level = volume.level(1000, 5100, compaction=1000)
        neighbor.meter.neighbors = {1: volume.meter.usage}
    assert (level, volume.meter.lasting_level.name) == ("FULL", "AMPLE")
    assert (volume.meter.needs_room, neighbor.meter.needs_room) == (False, True)


def test_ballast_grows_with_the_store_and_is_released_in_two_halves(tmp_path, monkeypatch):
    volume, file = Volume(), tmp_path / ballast.BALLAST_FILE
    monkeypatch.setattr(ballast, "free_disk_bytes", lambda _: volume.free)
    keeper = ballast.Ballast(tmp_path, volume.meter)

    def size_at(used, free):
        volume.level(used, free)
        keeper.check()
        if keeper._thread is not None:
            keeper._thread.join()
        return file.stat().st_size // MB if file.exists() else 0

    assert size_at(30, 100_000) == 0
    assert [size_at(64, free) for free in (1000, 0, 0, 1000, 0)] == [8, 4, 4, 8, 4]
    ballast.release_for_start(tmp_path)
    assert size_at(64, 4) == 0


def test_ballast_is_incompressible_where_fallocate_only_makes_a_sparse_file(tmp_path, monkeypatch):
    def like_zfs(descriptor, start, size):
        os.ftruncate(descriptor, start + size)

    monkeypatch.setattr(os, "posix_fallocate", like_zfs, raising=False)
    ballast.Ballast(tmp_path, Volume().meter)._resize(MB)
    assert len(zlib.compress((tmp_path / ballast.BALLAST_FILE).read_bytes())) >= MB


def shared_levels(sizes, disk, compacts):
    """Return the meters of stores with these sizes in MiB, which share a disk of that size."""
    volumes = [Volume() for _ in sizes]
    for _ in range(2):  # In the second round, each store knows the usage of the others.
        for volume, used in zip(volumes, sizes, strict=True):
            volume.level(used, disk - sum(sizes), compaction=used * compacts)
        for volume in volumes:
            others = [other.meter.usage for other in volumes if other is not volume]
            volume.meter.neighbors = dict(enumerate(others))
    return [volume.meter for volume in volumes]


@pytest.mark.parametrize("parts", [(1, 1, 1, 1), (2, 1, 1, 0)], ids=["equal", "unequal"])
@pytest.mark.parametrize(
    ("used", "compacts"), [(8000, 0), (9200, 0), (9760, 0), (4000, 1), (4600, 1), (4900, 1)]
)
def test_stores_on_one_disk_fill_it_like_a_single_store(parts, used, compacts):
    (single,) = shared_levels([used], 10_000, compacts)
    meters = shared_levels([used * part // 4 for part in parts], 10_000, compacts)
    assert {meter.level for meter in meters} == {single.level}
    for total in (
        sum(meter.capacity for meter in meters) / single.capacity,
        sum(meter.reserve for meter in meters) / single.reserve,
        meters[0].reserved_on_disk / single.reserved_on_disk,
    ):
        assert total == pytest.approx(1, abs=0.01)
