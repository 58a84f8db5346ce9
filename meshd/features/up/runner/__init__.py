"""Runs all processes of a mesh from one terminal, for ``meshd demo`` and ``meshd up``.

``session.py`` runs the launcher until a signal stops it, ``children.py`` owns its processes, and ``ports.py`` finds
ports for them. ``spares.py`` forks them in advance, so that they share the loaded modules. Each such mesh has its own
runtime directory, so that no other proxy joins it by accident.
"""
