"""Runs all processes of a mesh from one terminal, for ``meshd demo`` and ``meshd up``.

``session.py`` runs the launcher until a signal stops it, ``children.py`` owns its processes, and ``ports.py`` finds
ports for them. ``group.py`` runs the sidecars in one of these processes. Each such mesh has its own runtime
directory, so that no other proxy joins it by accident.
"""
