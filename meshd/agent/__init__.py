"""The proxy's connection to the control plane: certificates, configuration, registration, and the copies on disk."""
