"""Proves the control over a host with a TXT record (DNS-01, RFC 8555, section 8.4).

Only processes with ``--acme-dns`` load dnspython.

- ``proofs.py`` creates a record, waits for it, and removes it.
- ``lookup.py`` finds the name and the zone of the record, and asks the authoritative servers.
- ``rfc2136.py``, ``cloudflare.py`` and ``command.py`` change a zone. ``abc.py`` has their interface.
"""
