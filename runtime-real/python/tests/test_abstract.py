"""Runs the conformance tests that come with fsspec."""

import posixpath

import pytest
from fsspec.tests import abstract

from cairnfs import CairnFileSystem


class Fixtures(abstract.AbstractFixtures):
    @pytest.fixture
    def fs(self, dev):
        return CairnFileSystem()

    @pytest.fixture
    def fs_path(self, root):
        return root

    @pytest.fixture
    def fs_join(self):
        return posixpath.join


class TestCopy(abstract.AbstractCopyTests, Fixtures):
    pass


class TestGet(abstract.AbstractGetTests, Fixtures):
    pass


class TestPut(abstract.AbstractPutTests, Fixtures):
    pass


class TestOpen(abstract.AbstractOpenTests, Fixtures):
    pass


class TestPipe(abstract.AbstractPipeTests, Fixtures):
    pass
