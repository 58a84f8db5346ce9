"""Kubernetes admission webhooks: they reject invalid configuration and inject sidecars into pods.

``reviews.py`` and ``validation.py`` make the decisions. ``server.py`` answers the API server, and
``ca_bundle.py`` gives it the root certificates of the control plane.
"""
