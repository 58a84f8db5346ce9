"""``meshd prometheus``."""
