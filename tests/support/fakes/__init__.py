"""Replacements for the peers of meshd, whose behaviour a test controls."""
