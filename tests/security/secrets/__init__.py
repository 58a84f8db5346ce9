"""A marker goes into each place that can hold a secret, and must appear in no output."""
