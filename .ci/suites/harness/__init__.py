"""What all suites share: processes, namespaces and the cluster under test."""
