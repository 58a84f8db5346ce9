"""Runs the manual's configurations in the default mode, with workers and with Envoy, and compares the results."""
