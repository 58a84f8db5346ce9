"""The certificates that a gateway or sidecar serves to clients outside the mesh."""
