"""``meshd token`` and ``meshd join``."""
