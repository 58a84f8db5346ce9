"""Compiles the mesh to the snapshot of one proxy. ``snapshot.py`` is the entry point."""
