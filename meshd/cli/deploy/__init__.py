"""The name under which ``meshd rollout deploy`` starts its relay. ``features/rollouts/deploy/`` has the code."""
