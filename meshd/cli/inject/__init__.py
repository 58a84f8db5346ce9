"""``meshd inject``."""
