"""``meshd tap``."""
