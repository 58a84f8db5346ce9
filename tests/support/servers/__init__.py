"""Real servers of other projects, on loopback."""
