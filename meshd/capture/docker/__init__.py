"""The capture in Docker: the node agent gives each labelled container its rules and a sidecar."""
