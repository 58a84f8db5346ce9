"""``meshd proxy-config``."""
