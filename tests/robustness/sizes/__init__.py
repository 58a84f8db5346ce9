"""Random changes to a mesh that grows and shrinks across each size at which the code takes another path."""
