"""Reads YAML text to documents, with the position of every value."""
