"""What filters and observers work with: one request with its response, and the state between requests.

``Exchange`` exposes only what filters and observers see, and works without a proxy. Its subclass in
``proxy/http/request.py`` adds the state of the forwarder.
"""
