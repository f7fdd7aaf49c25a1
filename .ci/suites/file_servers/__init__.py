"""The suite of `.ci/file-servers`."""
