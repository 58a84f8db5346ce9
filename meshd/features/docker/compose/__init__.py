"""``meshd compose``: the override file that adds a Compose project to the mesh.

The command needs no Docker engine. ``project.py`` reads a project, ``udp.py`` and ``tcp.py`` find its traffic, and
``override.py`` writes the file.
"""
