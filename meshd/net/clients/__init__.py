"""Clients of external services. All connections to them are opened by one dialer, which refuses blocked addresses.

- ``Dialer`` connects to a host, but never to the addresses in ``blocklist.py``.
- ``ServiceClient`` sends HTTP requests to one service, with limits and retries. It sends the credentials only to this
  service.
- ``RedisClient`` (``redis.py``) sends commands to a Redis server. Few proxies need it, so this package does not
  import it.
- ``json.py`` converts JSON responses to values. The first such response loads it, because its library costs 6
  MB, which a sidecar without such responses does not need.
"""

from __future__ import annotations

from meshd.net.clients.dialer import Dialer
from meshd.net.clients.http import ClientContext, ServiceClient
from meshd.net.clients.service import Limits, Service, ServiceError, Trust

__all__ = ["ClientContext", "Dialer", "Limits", "Service", "ServiceClient", "ServiceError", "Trust"]
