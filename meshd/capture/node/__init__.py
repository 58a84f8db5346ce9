"""``meshd capture node``: the privileged daemon that captures the pods of a Kubernetes node."""
