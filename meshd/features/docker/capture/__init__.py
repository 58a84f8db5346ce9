"""The capture in Docker: the node agent gives each labelled container its rules and a sidecar.

Begin with ``watcher.py``, which reconciles Docker and the kernel. Its docstring explains why no container is left
unprotected. ``features/docker/programs/`` has the programs that use this package.

Decisions:

* ``containers.py`` interprets the labels, and ``plan.py`` computes the desired state.
* ``statuses.py`` describes each container for ``features/docker/instances.py``. ``exits.py`` tells a crash from a stop.
* ``problems.py`` finds wrong labels and ports, and the limits of the capture.

Kernel rules:

* ``rules.py`` generates the rules of the host, and ``redirect.py`` those of a container. ``firewall.py`` and
  ``kernel.py`` install them.
* ``versions.py`` detects changed rules without a child process.
* ``lookups.py`` holds a container's first DNS lookup until its sidecar is ready.
* ``closed_ports.py`` and ``syn_queue.py`` refuse connections to closed ports before the kernel accepts them.
* ``pings.py`` and ``ipsets.py`` apply the egress policy to ``ping``.

Proxies:

* ``sidecar.py``, ``gateway.py`` and ``proxies.py`` supervise the proxy containers, and send them their sockets and the
  messages of ``messages.py``.
* ``placement.py`` puts a sidecar into the proxy of its namespace, with ``packets.py`` and ``channel.py``, or into its own
  container.
* ``logs.py`` copies their output to files, and ``control/api/operator/scrapes.py`` relays their metrics.
"""
