"""The upstream side: clusters, hosts, load balancing and connection pools.

A call to an instance in another network passes an east-west gateway:

* In the control plane, ``config/model/discovery/announcements.py`` finds the networks whose gateways read the server
  names of ``protocol/snapshot/instances.py``. ``config/compiler/networks.py`` makes their instances endpoints.
* In the caller, ``remote.py`` chooses the gateway for a connection. Envoy uses ``envoy/networks.py`` instead.
* In the gateway, ``exposed.py`` finds the instance that the caller has named.

A new load balancer reads the request from its ``RequestSource``. ``endpoint.py`` counts each attempt once.
"""
