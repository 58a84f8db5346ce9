"""The capture of connections in the kernel, for machines, pods and containers."""
