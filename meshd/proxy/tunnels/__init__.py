"""Tunnels: a sidecar that accepts no connections serves and calls through one port of a gateway.

The sidecar keeps a *link* to the gateway, with mutual TLS and heartbeats. Each relayed connection is a TCP connection of
its own, which the sidecar opens with a ticket. So the kernel does the flow control, and nothing is encrypted twice.

* ``wire.py`` has the messages and the tickets, and ``link.py`` sends them.
* ``gateway.py`` and ``sidecar.py`` are the two ends. ``relay.py`` forwards the bytes in the gateway.
* ``replicas.py`` is for gateways behind one load balancer.
* ``proof.py`` checks the address of a sidecar before the gateway relays a call to it.

Callers name an instance as they do at an east-west gateway (``proxy/upstream/``). Only proxies with ``--tunnel`` or
``--tunnels`` import this package, through ``app/proxy/tunnels.py``. ``docs/develop/tunnel-protocol.md`` describes the protocol.
"""
