"""``meshd proxy-status``."""
