"""The commands for the policies and expressions of Istio 1.4."""
