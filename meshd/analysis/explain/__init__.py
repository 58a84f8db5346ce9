"""`meshd explain` and `meshd describe`: what the mesh would do with a request, and the configuration of one service, without sending traffic."""
