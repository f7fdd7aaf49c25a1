"""The test suites that have several files. Each has a command in `.ci/`."""
