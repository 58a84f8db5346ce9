"""The commands that show traffic."""
