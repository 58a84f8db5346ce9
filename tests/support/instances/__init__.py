"""One table of what can happen to an instance, for all platforms, and the simulations that run it."""
