"""The mesh model: services, workloads and rules from documents, and the validation of single documents."""
