"""Adapters: Python code of the operator that a proxy calls for each request.

``loader.py`` loads the code, ``watchdog.py`` limits its time, and ``filter.py`` calls it.

A threaded adapter runs in a child process. In the proxy, ``threaded.py`` is its filter, ``supervisor.py`` decides which
process serves, and ``process.py`` runs one. The child's program is ``child.py``.
"""
