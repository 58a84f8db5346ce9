"""Connects the control plane to Kubernetes clusters."""
