"""Creates and reads keys, certificates and revocation lists."""
