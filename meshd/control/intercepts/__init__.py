"""``meshd intercept``: who may start one (``permission.py``), its links (``sites.py``), and its requests (``api.py``).

``paths.py`` keeps two intercepts from taking the same path.

Its lease is the registration of the developer's sidecar (``config/model/intercepts.py``).
"""
