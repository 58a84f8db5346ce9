"""A Kubernetes cluster as a source of resources and services.

``kinds.py`` names the API paths, and ``conversion.py`` converts the objects, both without I/O.
``client.py`` lists and watches one kind of object, and ``source.py`` does this for all kinds.
``events.py`` reads the events of pods that do not work.
"""
