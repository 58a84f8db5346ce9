"""A release on a stock server, in a virtual machine: ``make test-server``."""
