"""``meshd restart``, ``logs`` and ``attach``: control one process of a running ``meshd up``.

``command.py`` has the commands, ``connection.py`` their socket, and ``attachment.py`` the user's terminal. They need no
event loop, so they start without Trio.
"""
