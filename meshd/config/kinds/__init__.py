"""The configuration language: Istio, Kubernetes and meshd kinds as frozen values, without behaviour."""
