"""``meshd ca``."""
