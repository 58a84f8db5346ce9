"""Runs the manual's configurations in the default mode, with workers, in one process and with Envoy."""
