"""Converts Istio 1.4's kinds (Mixer, authentication and RBAC) into today's, and IstioOperators into Helm values."""
