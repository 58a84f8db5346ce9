"""Unused. The list of compiled modules still names it. Pure."""
