"""The parts of a sidecar or gateway.

``sources/`` provides the snapshots. ``ReservedNetwork`` (``proxy/addresses.py``) holds the addresses that are bound
before the first one arrives, and ``inbound.py`` keeps a sidecar's inbound port on loopback until it joins a mesh.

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
