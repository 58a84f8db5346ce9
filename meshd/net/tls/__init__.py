"""TLS over any connection."""
