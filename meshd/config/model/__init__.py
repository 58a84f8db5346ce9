"""The mesh model: the services, workloads and rules of all documents."""
