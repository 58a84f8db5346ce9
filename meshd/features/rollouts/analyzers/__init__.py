"""Finds the services, routes and Deployments with which a Rollout cannot work."""
