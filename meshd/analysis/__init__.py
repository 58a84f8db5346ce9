"""Examines a configuration without traffic: findings, explanations, descriptions and the effect on recorded calls."""
