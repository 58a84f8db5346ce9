"""Configuration, from YAML text to the snapshot of one proxy."""
