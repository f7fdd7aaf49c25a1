"""The suite of `.ci/databases`."""
