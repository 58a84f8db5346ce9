"""Certificates and tokens of the mesh: join tokens, issuing, bans and trust domains."""
