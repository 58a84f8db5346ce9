"""The service graph: proxies report their calls, and the control plane adds them up and keeps them for an hour."""
