"""The commands ``meshd up``, ``down`` and ``demo``, and those that control one process of a running ``meshd up``.

``processes.py`` has ``restart``, ``logs`` and ``attach``, ``connection.py`` their socket, and ``attachment.py`` the
user's terminal. They need no event loop, so they start without Trio. ``health.py`` has the parts of ``status`` and
``check``.
"""
