"""HTTP/1.1, client and server (RFC 9112)."""
