"""``meshd operator``."""
