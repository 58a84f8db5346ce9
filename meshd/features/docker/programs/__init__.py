"""The programs of the mesh in Docker: the node agent, the proxy in a container, and the cleaner.

* ``agent.py`` is ``meshd agent --docker``. It adds the watcher of ``features/docker/capture/`` to the node agent.
* ``proxy.py``, ``network.py`` and ``names.py`` are a sidecar or the gateway.
* ``supervisor.py``, ``shared.py`` and ``namespace.py`` run the sidecars of a namespace in one container. ``local.py``
  connects them in memory.
* ``cleaner.py`` removes the rules of a project that is deleted while its agent is down. ``waiter.py`` waits for it.
"""
