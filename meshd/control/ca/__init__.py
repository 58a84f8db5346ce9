"""Certificates and tokens of the mesh: join tokens, issuing, bans, trust domains and the audit log."""
