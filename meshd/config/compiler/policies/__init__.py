"""Compiles policies to the filters that a proxy runs."""
