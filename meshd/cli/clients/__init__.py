"""How commands reach a control plane, its state directory, and the proxies of this machine."""
