"""``meshd explain``."""
