"""The behaviour of ingress-nginx for requests. Only gateways that serve its Ingresses load this package."""
