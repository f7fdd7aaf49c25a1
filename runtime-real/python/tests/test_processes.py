import multiprocessing
import os
import signal
import sys
import threading
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor

import pytest
from clusters import until

from cairnfs import CairnFileSystem

pytestmark = pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")


def in_child(work):
    """Returns whether `work` returns true in a forked process."""
    if (pid := os.fork()) == 0:
        try:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(120)
            os._exit(0 if work() else 1)
        finally:
            os._exit(2)
    return os.waitpid(pid, 0)[1] == 0


def test_a_thousand_forks_among_busy_threads(dev, root):
    # A host name makes every process use the resolver.
    fs = CairnFileSystem(masters=dev.master.replace("127.0.0.1", "localhost"))
    fs.pipe(f"{root}/f", b"0123456789")
    done, block = threading.Event(), os.urandom(1 << 20)

    def churn(number):
        while not done.is_set():
            if number == 0:
                fs.pipe(f"{root}/written", b"x")
            assert fs.cat(f"{root}/f") == b"0123456789"

    with ThreadPoolExecutor(4) as pool, fs.open(f"{root}/f") as reader, fs.open(f"{root}/upload", "wb") as writer:
        threads = [pool.submit(churn, number) for number in range(4)]
        try:
            reader.read(4)
            for _ in range(8):
                writer.write(block)

            def child():
                with pytest.raises(OSError, match="forked"):
                    writer.write(b"from the child")
                writer.discard()
                return reader.read(2) == b"45"

            assert all(in_child(child) for _ in range(1_000))
            writer.write(block)
        finally:
            done.set()
        for thread in threads:
            thread.result()
        assert reader.read() == b"456789"
    assert fs.cat(f"{root}/upload") == block * 9


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_workers_get_file_systems_and_readers(fs, root, method):
    fs.pipe(f"{root}/f", b"data")
    with ProcessPoolExecutor(1, multiprocessing.get_context(method)) as pool, fs.open(f"{root}/f") as file:
        assert file.read(1) == b"d"
        assert pool.submit(fs.cat, f"{root}/f").result() == b"data"
        assert pool.submit(file.read).result() == b"ata"
        with pytest.raises(FileNotFoundError):
            pool.submit(fs.cat, f"{root}/missing").result()


def test_an_unreachable_cluster_is_not_a_missing_file(dev, root):
    fs = CairnFileSystem(timeout=0.3)
    calls = [fs.exists, fs.isfile, fs.isdir, fs.find, fs.ls, fs.open, lambda path: list(fs.walk(path))]
    calls += [lambda path: fs.glob(f"{path}/*"), lambda path: fs.cat([path], on_error="omit")]
    with dev.frozen():
        for call in calls:
            with pytest.raises(TimeoutError):
                call(root)


def interrupted(call, handler=signal.default_int_handler):
    """Runs `call`, which waits for ever. Another thread sends a signal, which it can do only if it gets the GIL."""
    main = threading.get_ident()

    def interrupt():
        until(lambda: "cairnfs" in os.path.dirname(sys._current_frames()[main].f_code.co_filename))
        signal.pthread_kill(main, signal.SIGUSR1)

    old = signal.signal(signal.SIGUSR1, handler)
    timer = threading.Timer(0.2, interrupt)
    try:
        timer.start()
        call()
    finally:
        timer.join()
        signal.signal(signal.SIGUSR1, old)


def test_signals_interrupt_calls_and_abort_writes(dev, root):
    fs = CairnFileSystem(timeout=600)
    fs.pipe(f"{root}/f", bytes(1 << 20))
    writer, log, reader = fs.open(f"{root}/new", "wb"), fs.log(f"{root}/log"), fs.open(f"{root}/f")
    large = bytes(256 << 20)
    with dev.frozen():
        for call in (lambda: fs.exists(root), lambda: writer.write(large), lambda: log.append(b"x"), reader.read):
            with pytest.raises(KeyboardInterrupt):
                interrupted(call)
        with pytest.raises(RuntimeError, match="signal handler"):
            interrupted(reader.read, lambda *_: reader.read())
    for call in (writer.close, lambda: log.append(b"y")):
        with pytest.raises(OSError, match="interrupted"):
            call()
    assert not fs.exists(f"{root}/new")
    assert reader.read() == bytes(1 << 20)
