"""``meshd top``."""
