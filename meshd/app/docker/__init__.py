"""The programs of the mesh in Docker: the node agent, the proxy in a container, and the cleaner."""
