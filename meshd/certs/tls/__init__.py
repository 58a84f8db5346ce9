"""TLS contexts, the checks of peers, and the reasons for failed handshakes."""
