"""Real websites and a real browser during releases."""
