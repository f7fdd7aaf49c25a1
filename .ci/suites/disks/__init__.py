"""Tests of the daemons on real file systems."""
