"""Conversion of the Gateway API's objects to Gateways and VirtualServices for the compiler. Pure."""
