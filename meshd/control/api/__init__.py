"""The HTTPS API of the control plane."""
