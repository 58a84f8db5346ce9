"""``meshd schema``."""
