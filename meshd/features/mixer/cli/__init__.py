"""The commands ``meshd convert`` and ``meshd eval``. ``attributes.py`` parses the attributes of the latter."""
