"""``meshd analyze``."""
