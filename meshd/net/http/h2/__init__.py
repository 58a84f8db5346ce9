"""HTTP/2, client and server (RFC 9113), with HPACK (RFC 7541)."""
