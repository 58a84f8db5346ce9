"""``meshd compose``, and ``meshd agent`` with its flags for containers."""
