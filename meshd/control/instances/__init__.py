"""The instances of each service, and whether they work. No other package reads this from a platform or a proxy.

``instance.py`` has the frozen ``Instance`` with its closed set of states, and ``builds.py`` its build.
Each platform has one pure reader: ``kubernetes.py``, ``features/docker/instances.py`` and ``processes.py``, and ``endpoints.py`` for files
and registries. What only a sidecar knows, they read with ``sidecars.py``. ``missing.py`` adds the pods that are wanted, but do not exist.
``inventory.py`` joins the facts about each instance, calls its reader, and records each crash once.
"""
