"""EnvoyFilters: their patches, and the translation of these into filters and settings of meshd.

A new translation is listed in ``registry.py``. ``config/compiler/patches.py`` applies it.
"""
