"""Translates route tables to Envoy's routes."""
