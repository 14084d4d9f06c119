"""Benchmarks of whole servers: `suites` has the loads, and `measuring` what they share."""
