"""Hot restart: a new process takes over the sockets of a running one without an interruption (``--takeover``, or systemd)."""
