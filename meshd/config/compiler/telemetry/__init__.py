"""Compiles the settings for access logs, metrics and traces."""
