"""``gateway.networking.k8s.io``: the kinds of the Gateway API as frozen values."""
