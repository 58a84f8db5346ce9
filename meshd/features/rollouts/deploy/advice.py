"""What the user still has to do after a deployment. Pure."""

from __future__ import annotations

from meshd.features.docker.capture.containers import has_rollout_label
from meshd.features.rollouts.deploy.project import Replica, Service
from meshd.protocol.messages.builds import ID_LENGTH


def describe_undo(service: Service, old: Replica, new: Replica | None) -> str:
    """Return how to make the project describe the old version again; "" if no difference is known.

    ``new`` is None if Compose could not create a container.
    """
    risk = "or the next `docker compose up` starts the new version"
    if old.container.image_name != service.image:
        problem = f"The Compose file still names the new version ({service.image})"
        return f"{problem}: change it back to {old.container.image_name}, {risk}"
    if new is None:
        return ""
    sentences = []
    has_new_image = new.build.image != old.build.image
    if has_new_image and "build" in service.settings:
        # A migration may have been built from the same files, so it is not enough to move one tag.
        sentences.append(f"{service.image} is still the new build: restore its source and run `docker compose build`")
    elif has_new_image:
        image_id = old.container.image.removeprefix("sha256:")[:ID_LENGTH]
        sentences.append(
            f"The tag {service.image} now means the new image: run `docker tag {image_id} {service.image}`"
        )
    if new.build.config_hash != old.build.config_hash:
        sentences.append("The Compose file or its variables still have the new settings: change them back")
    if not sentences:
        return ""
    return f"{'. '.join(sentences)}, {risk}"


def describe_outdated(service: Service, other: Service) -> str:
    """Return the warning about another service that has not got the new image of ``service``."""
    command = "docker compose up --detach --no-deps"
    if has_rollout_label(other.labels):
        command = "meshd rollout deploy"
    if other.image == service.image:
        hint = f"update it with `{command} {other.name}`"
    elif other.has_same_source(service):
        hint = f"update it with `{command} --build {other.name}`"
    else:
        hint = f"if it needs the new one, change its image, and run `{command} {other.name}`"
    return f"{other.name} still runs the old image: {hint}"
