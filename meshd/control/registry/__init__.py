"""The registered proxies: their registrations and their status."""
