"""Envoy's Lua filter. Only programs with a script load this package."""
