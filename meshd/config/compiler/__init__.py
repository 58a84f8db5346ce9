"""Compiles the mesh to the snapshot of one proxy. ``snapshot.py`` is the entry point.

Besides Istio's listeners, each service port has a listener of its own (``services.py``). Virtual addresses, ``--bind``,
``CONNECT``, Envoy and ``meshd explain`` use it.
"""
