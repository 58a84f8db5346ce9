"""The request recorder: the last requests and connections of a proxy."""
