"""One service or workload, with everything that holds for it."""
