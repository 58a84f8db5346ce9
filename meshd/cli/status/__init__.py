"""The commands that show what the control plane knows about proxies."""
