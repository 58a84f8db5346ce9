"""Traffic rules: which ones apply to a host, and what a sidecar can see."""
