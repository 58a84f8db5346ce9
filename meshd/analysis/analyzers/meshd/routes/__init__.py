"""Analyzers of the routes in VirtualServices."""
