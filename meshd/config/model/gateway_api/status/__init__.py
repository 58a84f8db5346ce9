"""The status of Gateway API resources."""
