"""``meshd graph``."""
