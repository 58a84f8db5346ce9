"""Converts the Ingresses of ingress-nginx, with that controller's annotations and defaults."""
