"""``networking.istio.io``: kinds for the routing of traffic."""
