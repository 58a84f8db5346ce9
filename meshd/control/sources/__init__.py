"""The sources of resources and services: files, Kubernetes, Consul, Nomad and registered proxies.

Each source publishes its whole set. ``app/control/state.py`` opens a source of configuration, and
``app/control/registries.py`` lists those of ``--registry SCHEME://``. ``registry_memory.py`` keeps a registry's instances
over restarts and losses.
"""
