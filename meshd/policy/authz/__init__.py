"""Istio's AuthorizationPolicy for requests and TCP connections."""
