"""Connections between the sidecars of one process, which need neither the kernel nor encryption.

``listeners.py`` finds the callee, ``connection.py`` carries the bytes, and ``tls.py`` checks both certificates.
A process with a single sidecar loads none of them.
"""
