"""Tools that compute only what has changed."""
