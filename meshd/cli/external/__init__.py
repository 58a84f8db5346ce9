"""``meshd external``: ``plan.py`` decides about the resources, and ``client.py`` sends them."""
