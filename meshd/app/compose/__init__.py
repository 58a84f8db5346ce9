"""``meshd compose``: the override file that adds a Compose project to the mesh."""
