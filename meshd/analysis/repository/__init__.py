"""Reads and analyzes the files of a store or of a repository, for ``meshd analyze``."""
