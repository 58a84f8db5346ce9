"""The commands for the credentials of operators."""
