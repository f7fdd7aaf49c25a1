"""Compares mounts with a local file system. See docs/internals/testing/kernel-comparison.md."""
