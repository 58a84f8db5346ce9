"""``meshd check``."""
