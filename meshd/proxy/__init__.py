"""The data plane: runs a ``Snapshot`` over a ``Network``.

``engine.py`` applies each snapshot. ``downstream/`` accepts connections, ``http/`` routes and forwards requests, and
``upstream/`` selects and connects to endpoints.

In a large mesh, a sidecar compiles only the services that it calls (``services.py``). ``Snapshot.clusters`` then lacks
the others, so look up a cluster with ``CompiledSnapshot.upstream``.
"""
