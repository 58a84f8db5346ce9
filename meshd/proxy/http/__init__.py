"""The way of an HTTP request from its route to its cluster."""
