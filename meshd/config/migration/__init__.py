"""Converts configuration of Istio 1.4 (Mixer, authentication and RBAC) into today's kinds."""
