"""The HTTP library of meshd, for the proxy, the API of the control plane, the agent and all clients."""
