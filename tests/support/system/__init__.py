"""Processes, ports and namespaces of the machine."""
