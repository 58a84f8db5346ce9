"""The commands that write Kubernetes YAML."""
