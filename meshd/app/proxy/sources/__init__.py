"""The places from which a proxy gets its snapshots."""
