"""``--workers N``: several processes that work as one proxy, with a supervisor.

The supervisor runs the snapshot source, the small servers and the log writer. Each worker process runs an engine
(``program.py``).

* ``supervisor.py`` implements the engine's interface. Its own idle engine compiles and binds each configuration first,
  so workers never receive a rejected one.
* ``messages.py`` defines what passes over a worker's socket. The worker receives listening sockets, certificates,
  configuration and requests, and returns counts and log lines.
* ``sockets.py`` opens one socket for each worker and address.
* ``limits.py`` enforces limits across workers, in shared memory.
* ``relay.py`` passes the lease requests for mesh-wide limits to the control plane.
"""
