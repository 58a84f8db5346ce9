"""The values that control plane, proxies and operators exchange."""
