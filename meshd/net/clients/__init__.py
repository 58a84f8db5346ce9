"""Clients of external services: HTTP, etcd and Redis. One dialer opens all their connections."""
