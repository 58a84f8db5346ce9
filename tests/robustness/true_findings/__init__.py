"""Compares findings with what a real proxy does."""
