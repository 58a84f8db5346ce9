"""``meshd why``."""
