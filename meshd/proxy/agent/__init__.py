"""The proxy's connection to the control plane: certificates, configuration, registration, and the copies on disk."""

from meshd.net.backoff import Backoff
from meshd.proxy.agent.runner import Agent
from meshd.proxy.agent.settings import AgentConfig, AgentDependencies, AgentLimits, AgentStatus

__all__ = ["Agent", "AgentConfig", "AgentDependencies", "AgentLimits", "AgentStatus", "Backoff"]
