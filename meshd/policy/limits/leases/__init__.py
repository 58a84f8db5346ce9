"""Rate limits and quotas that several proxies count together.

Each process holds a lease, which is a part of the shared limit.
"""
