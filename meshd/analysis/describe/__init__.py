"""`meshd describe`: one service or workload, with all configuration that applies to it."""
