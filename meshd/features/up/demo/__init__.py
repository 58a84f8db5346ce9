"""``meshd demo``: the Bookinfo application in its own mesh.

``plan.py`` lists the demo's processes, and ``processes.py`` restarts them. ``service.py`` runs one service of
``bookinfo.py``, ``sidecars.py`` runs the sidecars, and ``tour.py`` implements ``meshd demo --check``.

The services are unaware of the mesh: they call their local sidecar with a ``Host`` such as ``reviews:9080``.
"""
