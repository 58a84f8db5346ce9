"""The messages between the control plane and proxies, node agents and operators."""
