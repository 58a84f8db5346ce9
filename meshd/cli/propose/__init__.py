"""``meshd propose``."""
