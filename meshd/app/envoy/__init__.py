"""``--envoy PROGRAM``: an Envoy handles the traffic of a proxy, and a supervisor configures it."""
