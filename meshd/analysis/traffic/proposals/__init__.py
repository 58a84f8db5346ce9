"""Proposes policies and settings that fit the recorded calls."""
