"""``meshd eval``."""
