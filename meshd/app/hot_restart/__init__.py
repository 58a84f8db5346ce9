"""Hot restart: a new process takes over the sockets of a running one without an interruption (``--takeover``, or systemd).

The old process passes its ``TransferableResources`` (``net/handover.py``) to the new one.
"""
