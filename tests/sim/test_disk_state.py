"""The effects of a power cut, a failed sync and bit rot on a disk."""

from __future__ import annotations

from itertools import product
from pathlib import Path
from random import Random

import pytest

from paxos import MisuseError
from paxos.proof.sim.disk_state import (
    DIRECTORY,
    SECTOR_BYTES,
    TORN,
    DiskState,
    Drawn,
    Mixture,
    SimulatedFile,
    crash_states,
    file_of,
    new,
    old,
    settled,
)

PATH = Path("/file")


def disk_with(file: SimulatedFile) -> DiskState:
    """Return a disk with this file under a durable name."""
    names = ((Path("/"), settled(DIRECTORY)), (PATH, settled(0)))
    return DiskState((file,), names)  # type: ignore[arg-type] - each int may be None as well


def sectors(letters: str) -> bytes:
    return b"".join(letter.encode() * SECTOR_BYTES for letter in letters)


def letters(content: bytes) -> str:
    return content[::SECTOR_BYTES].decode()


def after_power_cuts(file: SimulatedFile) -> set[str]:
    return {letters(state.content(PATH)) for state in disk_with(file).power_cuts()}


def test_a_file_lists_exactly_its_dirty_sectors() -> None:
    changes = [
        lambda file: file.write(SECTOR_BYTES - 1, b"xy"),
        lambda file: file.write(4 * SECTOR_BYTES, sectors("z")),
        lambda file: file.damage(0, b"?") if file.sectors else file,
        lambda file: file.power_cut(new),
        lambda file: file.sync(fails=True),
        SimulatedFile.sync,
        SimulatedFile.truncate,
    ]
    for sequence in product(changes, repeat=3):
        file = file_of(sectors("abc"))
        for change in sequence:
            file = change(file)
            assert file.dirty == {number for number, cell in enumerate(file.sectors) if cell.dirty}


def test_each_unsynced_sector_survives_independently() -> None:
    assert after_power_cuts(file_of(sectors("aa")).write(0, sectors("bb"))) == {
        "aa",
        "ab",
        "ba",
        "bb",
    }


def test_any_content_since_the_last_sync_may_survive() -> None:
    file = file_of(sectors("a")).write(0, sectors("b")).write(0, sectors("c"))
    assert after_power_cuts(file) == {"a", "b", "c"}
    assert after_power_cuts(file.sync()) == {"c"}


def test_a_sector_rewritten_with_its_old_content_is_still_unsettled() -> None:
    file = file_of(sectors("a")).write(0, sectors("b")).write(0, sectors("a"))
    assert after_power_cuts(file) == {"a", "b"}


def test_a_sync_after_a_failed_sync_does_nothing_until_the_next_write() -> None:
    file = file_of(sectors("a")).write(0, sectors("b")).sync(fails=True)
    assert letters(file.content) == "b"
    assert after_power_cuts(file.sync()) == {"a", "b"}
    assert after_power_cuts(file.write(0, sectors("b")).sync()) == {"b"}


def test_a_file_may_keep_its_old_size_or_get_the_new_one() -> None:
    file = file_of(b"ab").write(2, b"cd")
    cuts = {state.content(PATH) for state in disk_with(file).power_cuts()}
    assert cuts == {b"ab", b"ab\0\0", b"abcd"}


def test_a_lost_tail_reads_as_zeros_when_the_file_grows_again() -> None:
    (shortest,) = {cut for cut in file_of(b"ab").write(2, b"cd").power_cuts() if cut.size[0] == 2}
    assert shortest.write(4, b"e").content == b"ab\0\0e"


def test_a_file_that_was_emptied_may_come_back() -> None:
    emptied = file_of(sectors("ab")).truncate()
    assert emptied.content == b""
    assert {"", "ab"} <= after_power_cuts(emptied)
    assert after_power_cuts(emptied.sync()) == {""}
    assert emptied.write(600, b"x").content == bytes(600) + b"x"


def test_an_empty_write_changes_nothing() -> None:
    file = file_of(b"ab")
    assert file.write(1000, b"") == file


def test_an_unsynced_entry_may_be_lost_and_a_lost_directory_loses_its_files() -> None:
    state = DiskState().point(Path("/folder"), DIRECTORY).with_file(0, SimulatedFile())
    state = state.point(Path("/folder/file"), 0)
    left = {tuple(str(path) for path, _ in cut.names) for cut in state.power_cuts()}
    assert left == {("/",), ("/", "/folder"), ("/", "/folder", "/folder/file")}
    synced = state.sync_names(Path("/")).sync_names(Path("/folder"))
    assert [cut.paths for cut in synced.power_cuts()] == [(Path("/folder/file"),)]


def test_losing_an_entry_loses_everything_below_it() -> None:
    state = DiskState().point(Path("/folder"), DIRECTORY).with_file(0, SimulatedFile())
    state = state.point(Path("/folder/file"), 0)
    assert state.without(Path("/folder")).paths == ()
    assert state.without(Path("/folder/file")).lookup(Path("/folder")) == DIRECTORY


@pytest.mark.parametrize(
    "survivor", [old, new, Mixture(TORN), Mixture([False, True]), Drawn(Random(0))]
)
def test_a_single_power_cut_is_among_the_enumerated_ones(survivor: object) -> None:
    state = disk_with(file_of(sectors("aaaa")).write(0, sectors("bbb"))).point(Path("/x"), 0)
    one = state.power_cut(survivor)  # type: ignore[arg-type] - pytest's parameters have no types
    assert one in set(state.power_cuts())


def test_a_mixture_alternates_new_and_old_contents() -> None:
    state = disk_with(file_of(sectors("aaaaa")).write(0, sectors("bbbb")))
    assert letters(state.power_cut(Mixture(TORN)).content(PATH)) == "babaa"
    assert letters(state.power_cut(Mixture([False, False, True])).content(PATH)) == "aabaa"


def test_data_from_a_failed_sync_counts_as_new_even_if_never_written() -> None:
    file = file_of(sectors("a")).write(0, sectors("b")).sync(fails=True)
    assert letters(disk_with(file).power_cut(new).content(PATH)) == "b"


def test_a_large_enough_sample_contains_all_power_cuts() -> None:
    state = disk_with(file_of(sectors("aaa")).write(0, sectors("bbb")))
    assert list(state.some_power_cuts(8, Random(0))) == list(state.power_cuts())


def test_a_sample_starts_with_the_most_important_power_cuts() -> None:
    state = disk_with(file_of(sectors("aaaa")).write(0, sectors("bbbb")))
    some = [letters(cut.content(PATH)) for cut in state.some_power_cuts(15, Random(0))]
    assert len(some) == 15
    assert some[:6] == ["aaaa", "bbbb", "abbb", "baaa", "baaa", "bbbb"]
    assert {"bbaa", "bbba", "aabb", "abaa", "babb"} <= set(some)


def test_a_sample_is_padded_with_random_power_cuts() -> None:
    state = disk_with(file_of(sectors("a" * 20)).write(0, sectors("b" * 20)))
    some = list(state.some_power_cuts(500, Random(0)))
    assert len(some) == 500
    assert len(set(some)) > 400


def test_a_power_cut_after_a_flush_changes_nothing() -> None:
    state = disk_with(file_of(sectors("aa")).write(0, sectors("b"))).point(Path("/x"), 0)
    assert list(state.flush().power_cuts()) == [state.flush()]
    assert letters(state.flush().content(PATH)) == "ba"


def test_crash_states_list_every_power_cut_at_every_moment_once() -> None:
    before = disk_with(file_of(sectors("a")))
    after = before.with_file(0, before.files[0].write(0, sectors("b")))
    states = list(crash_states([before, after]))
    assert len(states) == len(set(states)) == 3  # a; b in the cache; b on the disk
    assert set(states) >= {before, after}


def test_an_unread_file_keeps_all_its_sectors() -> None:
    state = disk_with(file_of(sectors("aa")).write(0, sectors("bb")))
    assert [letters(cut.content(PATH)) for cut in state.power_cuts({"file"})] == ["bb"]


def test_bit_rot_affects_only_the_given_bytes_on_disk_and_in_cache() -> None:
    state = disk_with(file_of(sectors("aaa")).write(0, sectors("bbb")))
    rotten = state.damage(PATH, SECTOR_BYTES - 1, b"xy")
    assert rotten.content(PATH)[SECTOR_BYTES - 1 : SECTOR_BYTES + 1] == b"xy"
    assert all(b"xy" in cut.content(PATH) for cut in rotten.power_cuts())
    assert len(list(rotten.power_cuts())) == 2  # of the third sector
    assert state.flip(PATH, 0, 0x03).content(PATH)[0] == ord("a")


@pytest.mark.parametrize("offset", [-1, 3, 512])
def test_bit_rot_stays_within_a_file(offset: int) -> None:
    state = disk_with(file_of(b"abc"))
    with pytest.raises(MisuseError, match="outside the 3 bytes"):
        state.flip(PATH, offset)


@pytest.mark.parametrize("path", [Path("/"), Path("/nowhere")])
def test_only_a_file_has_content(path: Path) -> None:
    with pytest.raises(MisuseError, match="there is no file"):
        disk_with(SimulatedFile()).content(path)


def test_the_contents_of_a_file_can_be_replaced() -> None:
    assert disk_with(SimulatedFile()).with_content(PATH, b"abc").content(PATH) == b"abc"


@pytest.mark.parametrize("seed", range(5))
def test_indexed_entries_match_a_plain_dict_in_contents_and_order(seed: int) -> None:
    random = Random(seed)
    paths = [Path("/", name) for name in "abcd"]
    state = DiskState()
    model = dict(state.names)
    for _ in range(100):
        if random.random() < 0.6:
            path = random.choice(paths)
            target = random.choice((None, DIRECTORY))
            state = state.point(path, target)
            model[path] = model.get(path, settled(None)).write(target)
        else:
            fails = random.random() < 0.3
            state = state.sync_names(Path("/"), fails=fails)
            model = {path: cell.sync(fails=fails) for path, cell in model.items()}
        if random.random() < 0.1:
            state = DiskState(names=tuple(state.names))  # drops the index
        state.point(random.choice(paths), DIRECTORY)  # must not affect the shared index
        visible = [path for path in paths if path in model and model[path].cached is not None]
        assert state.names == tuple(model.items())
        assert state.names_in(Path("/")) == tuple(path.name for path in visible)
        assert [path for path in paths if state.lookup(path) is not None] == visible
