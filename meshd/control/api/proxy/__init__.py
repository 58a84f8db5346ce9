"""The part of the control plane's API that proxies and node agents use."""
