import contextlib
import itertools
import os

import pytest
from clusters import Dev

from cairnfs import CairnFileSystem

numbers = itertools.count()


@pytest.fixture(scope="session")
def dev(tmp_path_factory):
    """The cluster that bare URLs refer to, also in child processes."""
    with contextlib.closing(Dev(tmp_path_factory.mktemp("dev"))) as cluster, pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("CAIRN_") and name != "CAIRN_PROGRAMS"]:
            patch.delenv(name)
        patch.setenv("CAIRN_MASTER", cluster.master)
        patch.setenv("CAIRN_IDENTITY", "none")
        patch.setenv("CAIRN_USER", "root")
        yield cluster


@pytest.fixture
def fs(dev):
    return CairnFileSystem()


@pytest.fixture
def root(fs):
    path = f"/test-{next(numbers)}"
    fs.mkdir(path)
    return path
