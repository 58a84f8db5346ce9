"""The commands that read and change the configuration of a running mesh."""
