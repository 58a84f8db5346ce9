"""``meshd token``."""
