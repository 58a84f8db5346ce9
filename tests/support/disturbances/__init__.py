"""The common last part of the journeys: restarts, reloads, a takeover and a restore that must change nothing."""
