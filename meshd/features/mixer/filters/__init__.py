"""The rules of Istio 1.4's Mixer as filters and observers, with their adapters.

``attributes.py`` has the attributes of requests, ``adapters.py`` the adapters, and ``filter.py`` the filter.
"""
