import contextlib
import multiprocessing
import pickle
from concurrent.futures import ProcessPoolExecutor

import pytest
from clusters import Daemons, until

from cairnfs import CairnFileSystem, Fenced, LengthMismatch, Record

SPAWN = multiprocessing.get_context("spawn")


def test_conditional_appends_and_fencing(fs, root):
    with fs.log(f"{root}/log") as first:
        assert first.append_many([b"a\n", b"bb\n"]) == [0, 2]
        with pytest.raises(LengthMismatch) as raised:
            first.append(b"lost\n", expected_length=2)
        assert pickle.loads(pickle.dumps(raised.value)).length == 5
        with pytest.raises(ValueError):
            first.append(b"")
        assert first.append(b"c\n", expected_length=5) == 5
        with fs.log(f"{root}/log") as shared:
            assert shared.opened_at == 7
        with fs.log(f"{root}/log", exclusive=True) as second:
            assert second.opened_at == 7
            with pytest.raises(Fenced):
                first.append(b"lost\n")
    assert fs.cat(f"{root}/log") == b"a\nbb\nc\n"


def test_following_waits_for_whole_records(fs, root):
    with fs.log(f"{root}/log") as log:
        log.append(b"a;;b;")
        records = fs.follow(f"{root}/log", delimiter=b";;")
        assert next(records) == Record(b"a", 3)
        log.append(b";c")
        assert next(records) == Record(b"b", 6)
        assert list(fs.follow(f"{root}/log", 6, b";;", timeout=0.1)) == []


def produce(fs, writer):
    """Appends 25,000 records, the second half of them only after the faults."""
    offsets = {}
    with fs.log("/log") as log:
        for start in range(0, 25_000, 250):
            if start == 12_500:
                until(lambda: fs.exists("/killed"))
            records = [b"%d-%05d\n" % (writer, number) for number in range(start, start + 250)]
            offsets.update(zip(log.append_many(records), records, strict=True))
    return offsets


def test_each_record_is_stored_once_while_servers_are_killed(dev, tmp_path):
    with contextlib.closing(Daemons(tmp_path)) as cluster, ProcessPoolExecutor(4, SPAWN) as pool:
        fs = CairnFileSystem(masters=cluster.master, timeout=180)
        leader = next(master["address"] for master in cluster.status()["masters"] if master["leads"])
        producers = [pool.submit(produce, fs, writer) for writer in range(4)]
        until(lambda: fs.exists("/log") and fs.size("/log") > 0)
        # The one that stores data certainly has a replica of the open chunk.
        victim = max(
            range(4), key=lambda n: sum(f.stat().st_size for f in (tmp_path / f"c{n}").rglob("*") if f.is_file())
        )
        list(cluster.chunkservers.values())[victim].kill()
        cluster.masters[leader].kill()
        fs.mkdir("/killed")
        stored = {offset: record for producer in producers for offset, record in producer.result().items()}
        assert len(stored) == 100_000
        assert fs.cat("/log") == b"".join(stored[offset] for offset in range(0, 800_000, 8))


def count_to(fs, path, end):
    with fs.log(path, exclusive=True) as log:
        for number in range(log.opened_at // 8, end):
            log.append(b"%07d\n" % number, expected_length=number * 8)


def test_a_killed_producer_resumes_without_a_duplicate(fs, root):
    path = f"{root}/log"
    fs.touch(path)
    for _ in range(3):
        before, producer = fs.size(path), SPAWN.Process(target=count_to, args=(fs, path, 1 << 20))
        producer.start()
        until(lambda before=before: fs.size(path) > before)
        producer.kill()
        producer.join()
    end = fs.size(path) // 8 + 10
    count_to(fs, path, end)
    assert fs.cat(path) == b"".join(b"%07d\n" % number for number in range(end))
