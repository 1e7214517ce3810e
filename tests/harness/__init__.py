"""Tests of the rules that the end-to-end tests follow."""
