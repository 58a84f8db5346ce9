"""Istio's task pages on a real node, with one test for each page: ``make test-tutorials``."""
