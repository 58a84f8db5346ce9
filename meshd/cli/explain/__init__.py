"""``meshd explain`` and ``meshd describe``."""
