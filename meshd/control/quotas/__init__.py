"""Quotas and rate limits that all proxies of the mesh share: the control plane's side."""
