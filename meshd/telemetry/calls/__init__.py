"""The record of the mesh's traffic: the kinds of calls between services, and the hops and summary of one request."""
