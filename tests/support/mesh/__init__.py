"""Running proxies and control planes inside the process of a test."""
