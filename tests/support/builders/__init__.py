"""Functions that build documents, snapshots, certificates and other inputs."""
