"""A deterministic simulation: real proxies between generated peers, with injected faults. One seed fixes a whole run.

- ``scenario`` has the values that describe a run, and ``generation`` creates them from a seed.
- ``configuration`` compiles the snapshots, and ``proxies`` runs them on one of the ``networks``.
- ``peers`` are the clients and servers. They use ``protocols`` and ``tls``, and write the ``history``.
- ``runner`` connects these parts, and ``checks`` compares the history with the guarantees.

Source: FoundationDB's simulation, and TigerBeetle's VOPR.
"""
