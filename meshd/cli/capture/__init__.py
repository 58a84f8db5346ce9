"""``meshd capture``."""
