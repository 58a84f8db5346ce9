"""A Kubernetes cluster as a source of resources and services.

``kinds.py`` names the API paths, and ``conversion.py`` and ``pod_status.py`` convert the objects, all without I/O.
``client.py`` lists and watches one kind of object, and ``source.py`` does this for all kinds.
``details.py`` has what only the inventory needs: the events of pods that do not work (``events.py``), and the
controllers that lack pods (``shortages.py``).
"""
