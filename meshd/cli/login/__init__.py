"""``meshd login`` and ``meshd logout``."""
