"""A simulation of two control planes and their proxies, while the configuration changes and parts fail.

``model.py`` judges what the proxies apply, and imports nothing from meshd. ``stores.py`` changes etcd or a directory,
the latter with the programs in ``writers.py``. ``runner.py`` chooses the events of a seed.
"""
