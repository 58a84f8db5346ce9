"""The validation of single documents: one module for each kind, and shared checks."""
