"""The parts of ``meshd agent``."""
