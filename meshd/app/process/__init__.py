"""What every long-running process needs: event loop, signals, logs, child processes and systemd.

Each long-running command is a ``Program`` of ``runtime.py``. A proxy has these tasks::

    trio.run
    └ process                  event loop, timers, signals; bugs here or at startup are fatal
      └ program
        ├ snapshot source      polls the control plane or watches files; logs and retries errors without stopping traffic
        ├ small servers        admin, health, metrics
        ├ log writer           bounded; drops lines, never requests
        └ engine
          ├ acceptor           one per listener; draining stops accepting, then waits until a deadline
          │  └ connection      HTTP/1.1: one task; HTTP/2: a reader, a task per stream, and a writer once the socket fills
          ├ upstream           connection pools
          └ background tasks   for filters, such as list refreshes

``signals.py`` decides what each signal does: SIGQUIT acts like SIGTERM, and most others are only logged. A crash prints
its reason and stack to stderr (``crash.py``). Code reports any problem that is not a bug to ``meshd check`` with
``process_problems().set`` (``net/owners.py``).

A stalled disk or reader must not stop the event loop. So threads write the logs, stdout, and the state of proxies and
agents (``net/writes.py``). Other writes have a deadline (``disk/deadlines.py``), and tasks await them with ``run_write``.
"""
