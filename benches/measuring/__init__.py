"""What the suites share for measuring. They start and ask servers with `tests.harness`."""
