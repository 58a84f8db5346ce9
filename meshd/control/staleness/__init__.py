"""Keeps a control plane with an old copy of the store or the shared state from giving it to proxies."""
