"""The commands ``meshd up`` and ``demo``, and those that control one process of a running ``meshd up``.

``processes.py`` has ``restart``, ``logs`` and ``attach``, ``connection.py`` their socket, and ``attachment.py`` the
user's terminal. They need no event loop, so they start without Trio.
"""
