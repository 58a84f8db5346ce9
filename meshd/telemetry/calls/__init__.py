"""The record of the mesh's traffic: the kinds of calls between services, and the chain of calls of one request."""
