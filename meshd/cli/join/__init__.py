"""``meshd join``."""
