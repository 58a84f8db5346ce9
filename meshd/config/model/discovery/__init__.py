"""Services, their workloads, and where these run."""
