"""What configuration means for recorded calls: the effect of a change, and policies that fit the calls."""
