"""Compiles VirtualServices to route tables and filter chains."""
