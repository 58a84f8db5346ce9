"""Registered sidecars as a source of workloads and services."""
