"""The parts of a sidecar or gateway. ``docs/develop/life-of-a-sidecar.md`` follows one from its start to its stop.

``sidecar.py`` and ``gateway.py`` are the two roles. ``start.py`` builds a ``Proxy`` for one of them, and
``lifecycle.py`` runs and stops it. A source in ``sources/`` provides the snapshots, ``applier.py`` applies them, and
the data plane that ``modes.py`` has chosen carries the traffic. ``status.py`` holds what the proxy reports, and
``reports.py`` has the header of each report. ``group.py`` runs several sidecars in one process.

A machine runs many sidecars, so their memory and start time matter:

* HTTP/2, the agent and the compiler are imported only when they are needed.
* In a large mesh, a sidecar compiles only the services that it calls (``proxy/services.py``).
* A child process creates keys and CSRs, which saves the memory of ``cryptography`` (``certs/x509/keygen.py``). Only
  sidecars that verify JWTs load this library (``certs/jwt/keys.py``), because requests cannot wait for a child process.
* ``internals/compiled.py`` loads the compiled modules on first import, as one library that all processes share.
* ``internals/bytecode.py`` speeds up later starts: it caches the methods that attrs generates, also for compiled
  modules. It also frees the garbage that attrs leaves at startup.

``tests/app/test_app_processes.py`` checks the imports of a real sidecar, and a generous limit for its memory.
"""
