"""The suite of `.ci/hadoop`."""
