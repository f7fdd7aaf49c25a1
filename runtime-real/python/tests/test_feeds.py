import pytest

from cairnfs import CairnFileSystem, CursorExpired


def test_watch_yields_events_and_resumes_from_a_cursor(fs: CairnFileSystem, root: str) -> None:
    fs.feeds.enable(root)
    watch = fs.watch(root, timeout=90)
    assert [feed.newest for feed in fs.feeds.list() if feed.path == root] == [watch.cursor]
    fs.mkdir(f"{root}/a")
    fs.mv(f"{root}/a", f"{root}/b", recursive=True)
    created, renamed = next(watch), next(watch)
    assert (created.kind, created.path) == ("create", "a")
    assert (renamed.kind, renamed.old_path, renamed.path) == ("rename", "a", "b")
    assert watch.cursor == renamed.cursor
    assert next(fs.watch(root, created.cursor, timeout=90)) == renamed
    assert list(fs.watch(root, timeout=0.1)) == []
    fs.feeds.disable(root)
    assert root not in [feed.path for feed in fs.feeds.list()]


def test_a_gap_raises_cursor_expired(fs: CairnFileSystem, root: str) -> None:
    fs.feeds.enable(root, limit_bytes=100)
    watch = fs.watch(root, timeout=90)
    for number in range(10):
        fs.mkdir(f"{root}/{number}")
    with pytest.raises(CursorExpired):
        next(watch)
    with pytest.raises(ValueError):
        fs.watch(root, "yesterday")
