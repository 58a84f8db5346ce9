"""``meshd publish`` and ``meshd unpublish``."""
