"""The reports of a proxy for the service graph."""
