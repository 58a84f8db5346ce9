"""Reads, signs and verifies JSON Web Tokens."""
