"""Helpers shared by all test suites."""
