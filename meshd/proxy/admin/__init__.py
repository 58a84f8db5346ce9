"""The HTTP servers for administration, health and metrics."""
