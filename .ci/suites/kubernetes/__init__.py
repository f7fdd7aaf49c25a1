"""The suite of `.ci/kubernetes`."""
