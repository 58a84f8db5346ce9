"""Another program's YAML as nodes, which keep the spelling of their values through an edit. Pure."""

from __future__ import annotations

import yaml
from yaml import MappingNode, Node, SequenceNode

from meshd.config.yaml.writer import to_yaml
from meshd.errors import ConfigError

__all__ = ["MappingNode", "Node", "SequenceNode", "read_node", "to_node", "write_node"]


def read_node(text: str) -> Node | None:
    """The root of a document; None if it is empty. Raises ConfigError."""
    try:
        node: Node | None = yaml.compose(text, yaml.SafeLoader)
    except yaml.YAMLError as error:
        raise ConfigError(f"invalid YAML: {' '.join(str(error).split())}") from error
    return node


def write_node(root: Node) -> str:
    """The text of a document, without its comments."""
    text: str = yaml.serialize(root, allow_unicode=True)
    return text


def to_node(value: object) -> Node:
    """Plain data as a node."""
    node = read_node(to_yaml(value))
    assert node is not None
    return node
