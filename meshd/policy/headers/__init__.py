"""Edits the headers of requests and responses."""
