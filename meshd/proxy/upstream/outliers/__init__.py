"""Outlier detection: ejects the endpoints that fail."""
