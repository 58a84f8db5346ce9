"""SPIFFE IDs, SVIDs, trust bundles and the proofs of machines."""
