"""The parts of ``meshd control``."""
