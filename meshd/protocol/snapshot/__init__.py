"""The snapshot, which is the compiled configuration of one proxy, and its encoding."""
