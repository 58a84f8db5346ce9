"""Carries several TCP connections of clients, one after the other, on one mutual TLS connection."""
