"""``meshd cert``."""
