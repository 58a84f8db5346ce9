"""Connections and protocols: sockets, TLS, DNS, HTTP, gRPC and the clients of external services."""
