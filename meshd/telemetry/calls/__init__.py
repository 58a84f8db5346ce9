"""The record of the mesh's traffic: the kinds of calls between services, without the single requests."""
