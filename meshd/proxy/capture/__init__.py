"""Transparent capture: the iptables rules and the DNS proxy."""
