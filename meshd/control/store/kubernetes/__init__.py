"""A writable store in a Kubernetes cluster."""
