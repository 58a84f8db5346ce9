"""Reads the files that commands get as arguments."""
