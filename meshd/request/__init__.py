"""What filters and observers work with: one request with its response, and the state between requests."""
