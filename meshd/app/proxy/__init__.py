"""The parts of a sidecar or gateway."""
