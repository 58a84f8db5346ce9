"""What the control plane does in a Kubernetes cluster: webhooks, sidecar injection, gateways and status."""
