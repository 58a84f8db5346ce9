"""The types of processor of a release, and the programs with which one machine builds for another type."""

from __future__ import annotations

import platform

import attrs

GLIBC = (2, 34)
"""The oldest glibc that a release supports."""


@attrs.frozen
class Architecture:
    """One type of processor."""

    name: str
    """The name in Debian, in container images and in the files of a release."""
    machine: str
    """The name in Linux, gcc and Python."""
    conda: str
    """The name in conda-forge."""
    model: str = "max"
    """The processor that qemu emulates."""

    def __str__(self) -> str:
        return self.name

    @property
    def is_foreign(self) -> bool:
        """Whether this machine needs a cross compiler and an emulator for it."""
        return self != NATIVE

    @property
    def triplet(self) -> str:
        """The name of the system in the names of compilers, directories and extension modules."""
        return f"{self.machine}-linux-gnu"

    @property
    def emulator(self) -> tuple[str, ...]:
        """The command that runs foreign programs. It needs no libraries, so it also works after a chroot."""
        return f"qemu-{self.machine}-static", "-cpu", self.model

    @property
    def wheel_platforms(self) -> list[str]:
        """The tags of the wheels that work on all supported systems, with the best one first."""
        versions = [f"manylinux_2_{minor}" for minor in range(GLIBC[1], 4, -1)]
        return [f"{each}_{self.machine}" for each in (*versions, "manylinux2014")]


ARCHITECTURES = {
    "amd64": Architecture("amd64", "x86_64", "linux-64"),
    # Newer models sign return addresses, which makes Debian 13's Python six times slower in qemu.
    "arm64": Architecture("arm64", "aarch64", "linux-aarch64", "cortex-a72"),
}
NATIVE = next(
    (each for each in ARCHITECTURES.values() if each.machine == platform.machine()),
    Architecture(platform.machine(), platform.machine(), f"linux-{platform.machine()}"),
)
"""The type of processor of this machine."""
