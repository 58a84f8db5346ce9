"""The Rollouts of a control plane inside a test, through the handlers of its API."""

from meshd.control.api.operator.roles import Operator, Role
from meshd.control.api.requests import Request
from meshd.control.features import rollout_rows
from meshd.protocol.messages.proxy import read, write
from meshd.protocol.messages.rollouts import RolloutsResponse


class RolloutControl:
    def __init__(self, components):
        self._features = components.api_context.features

    def rows(self):
        return rollout_rows(self._features)

    async def command(self, request, operator):
        handlers = {}
        for feature in self._features:
            handlers |= feature.operator_routes(lambda _role, _action, handler: handler)
        sent = Request(b"POST", "/v1/rollouts", None, write(request), None)
        response = await handlers[b"POST", "/v1/rollouts"](sent, Operator(operator, Role.EDITOR))
        (row,) = read(RolloutsResponse, response.body).rollouts
        return row
