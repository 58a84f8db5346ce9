"""TLS with clients and endpoints.

* ``provider.py`` is the interface for the rest of the proxy, and ``handshakes.py`` performs the handshakes.
* ``trial.py`` tries the versions, cipher suites and curves of a configuration before a client or server does, so that
  ``meshd check`` reports those that cannot work.
* ``revocation.py`` closes the connections of peers that are no longer trusted.
* ``expiry.py`` reports revocation lists that expire.
"""
