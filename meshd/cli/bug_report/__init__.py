"""``meshd bug-report``."""
