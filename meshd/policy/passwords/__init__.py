"""Basic authentication, for the kind Password and for the Ingresses of ingress-nginx."""
