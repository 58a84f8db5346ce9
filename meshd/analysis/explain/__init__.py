"""`meshd explain`: what the mesh would do with a request, without sending traffic."""
