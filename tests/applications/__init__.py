"""Real applications on a real Docker engine, without and with the mesh."""
