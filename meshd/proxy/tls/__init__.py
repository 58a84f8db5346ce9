"""TLS with clients and endpoints."""
