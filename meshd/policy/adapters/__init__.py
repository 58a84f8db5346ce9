"""Adapters: Python code of the operator that a proxy calls for each request.

``loader.py`` loads the code, ``watchdog.py`` limits its time, and ``filter.py`` calls it.
"""
