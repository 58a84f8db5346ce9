"""``meshd rollout deploy``: releases a service of a Docker Compose project."""
