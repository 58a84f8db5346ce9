"""Analyzers that only meshd has."""
