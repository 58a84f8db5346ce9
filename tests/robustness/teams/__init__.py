"""One team's resources must not affect another team."""
