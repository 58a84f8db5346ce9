"""The DNS proxy of a sidecar."""
