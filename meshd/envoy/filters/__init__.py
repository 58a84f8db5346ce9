"""Translates filters to Envoy's filters."""
