"""Changes of the configuration by operators: the stores, the plan of a change, the history and the rollout."""
