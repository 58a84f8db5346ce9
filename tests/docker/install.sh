#!/bin/bash
# Unpacks the Docker engine of a release of Debian for the tests, and changes no package of the machine.
#   install.sh [SUITE]        The default is forky. MESHD_TEST_DOCKER=SUITE selects another one for the tests.
# It needs root and mmdebstrap. To get a newer version, delete the directory that it prints.
set -euo pipefail
SUITE=${1:-forky}
TARGET=${XDG_CACHE_HOME:-$HOME/.cache}/meshd-ci/docker-$SUITE

if [ ! -d "$TARGET" ]; then
    mkdir -p "$(dirname "$TARGET")"
    WORK=$(mktemp -d "$TARGET.XXXXXX")
    trap 'rm -rf --one-file-system "$WORK"' EXIT
    # mmdebstrap does not read the settings of the machine, which may use a mirror with older lists.
    apt-config dump Acquire::Check-Valid-Until >"$WORK/apt.conf"
    mmdebstrap --quiet --variant=extract --aptopt="$WORK/apt.conf" --include=docker.io,docker-cli,docker-compose \
        "$SUITE" "$WORK/root" "deb http://deb.debian.org/debian $SUITE main"
    mkdir "$WORK/bin"
    # runc comes from the machine, because it needs the C library of its own release.
    for program in dockerd docker docker-proxy docker-init containerd containerd-shim-runc-v2 ctr; do
        cp "$(PATH=$WORK/root/usr/sbin:$WORK/root/usr/bin command -v $program)" "$WORK/bin/"
    done
    # Debian's Compose is older than the one in PATH, and some tests use both.
    cp "$WORK/root/usr/libexec/docker/cli-plugins/docker-compose" "$WORK/bin/debian-compose"
    for program in dockerd docker containerd; do "$WORK/bin/$program" --version >/dev/null; done
    mv --no-target-directory "$WORK/bin" "$TARGET"
fi
echo "$TARGET: $("$TARGET/dockerd" --version)"
