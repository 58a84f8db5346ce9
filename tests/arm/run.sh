#!/bin/bash
# Uses the arm64 files of a release under qemu, on a machine with another type of processor: make test-arm
#   run.sh DIRECTORY [PART...]        The parts are image, deb, wheel and file. The default is all of them.
# The image and the Debian package run the tour of the demo. All files must run their compiled modules.
# It needs root, Linux 6.7 or newer, qemu-user-static and mmdebstrap, and changes no setting of the machine.
set -euo pipefail
SCRIPT=$(readlink -f "$0")
FILES=$(readlink -f "$1")
cd "$(dirname "$SCRIPT")/../.."
PYTHON=$PWD/.venv/bin/python
shift
[ $# != 0 ] || set -- image deb wheel file

fail() { echo "$1" >&2 && exit 1; }

# Debian 12 for ARM, with the packages that meshd depends on. Their installation scripts would need minutes.
unpack_debian() {
    "$PYTHON" -c 'from tools.artefacts.pythons import apt_sources; print(apt_sources("bookworm").decode())' |
        mmdebstrap --quiet --variant=extract --architectures=arm64 bookworm "$SCRATCH/debian" - \
            --include='base-files,dash,coreutils,grep,tar,dpkg,diffutils,libc-bin,python3,libstdc++6,systemd-standalone-sysusers'
}

install_wheel() {
    "$PYTHON" -m pip install --quiet --no-compile --only-binary=:all: --constraint constraints.txt --python-version=3.11 \
        --platform=manylinux{_2_28,2014}_aarch64 --target "$SCRATCH/debian/opt/wheel" "$FILES"/*_aarch64.whl
}

# The demo starts further processes, so the kernel must start qemu for them. Each user namespace has its own table for that.
if [ -z "${SCRATCH_OF_ARM:-}" ]; then
    [ "$(id -u)" = 0 ] || fail "this needs root"
    command -v qemu-aarch64-static mmdebstrap | wc -l | grep -qx 2 ||
        fail "programs are missing: sudo apt-get install qemu-user-static mmdebstrap"
    ls "$FILES"/*arm64* >/dev/null 2>&1 || fail "$FILES has no files for arm64: run make release"
    SCRATCH=$(mktemp -d)
    trap 'rm -rf "$SCRATCH"' EXIT
    [ "$*" = image ] || unpack_debian
    [[ $* != *wheel* ]] || install_wheel
    # unshare maps several users only with entries in /etc/subuid. So the new namespace waits until it has got them here.
    mkfifo "$SCRATCH/created" "$SCRATCH/mapped"
    # shellcheck disable=SC2016
    SCRATCH_OF_ARM=$SCRATCH unshare --user sh -c 'echo >"$0/created" && read -r _ <"$0/mapped" && exec "$@"' "$SCRATCH" \
        unshare --mount --net --pid --kill-child "$SCRIPT" "$FILES" "$@" &
    # shellcheck disable=SC2064
    trap "kill -KILL $! 2>/dev/null || true; rm -rf '$SCRATCH'" EXIT
    read -r -t 60 _ <>"$SCRATCH/created" || fail "a user namespace could not be created"
    for map in uid_map gid_map; do echo "0 0 65536" >"/proc/$!/$map"; done
    echo >"$SCRATCH/mapped"
    wait $!
    exit
fi

SCRATCH=$SCRATCH_OF_ARM
mkdir "$SCRATCH/formats"
mount -t binfmt_misc binfmt_misc "$SCRATCH/formats" || fail "this needs Linux 6.7 or newer"
# The start of an ELF program for AArch64, and the mask for it. With the flag F, qemu also starts after a chroot.
magic='\x7fELF\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\xb7\x00'
mask='\xff\xff\xff\xff\xff\xff\xff\x00\xff\xff\xff\xff\xff\xff\xff\xff\xfe\xff\xff\xff'
printf '%s\n' ":arm64:M::$magic:$mask:$(command -v qemu-aarch64-static):F" >"$SCRATCH/formats/register"
ip link set lo up

# Sets the root directory for `inside`.
enter() {
    ROOT=$SCRATCH/$1
    mountpoint -q "$ROOT/proc" && return
    mount -t proc proc "$ROOT/proc"
    mount --rbind /dev "$ROOT/dev"
    cp -r --parents examples meshd/features/up/demo/store "$ROOT/tmp/"
}
# This is the processor of a Raspberry Pi 4. tools/artefacts/architectures.py has the reason.
inside() {
    env -i QEMU_CPU=cortex-a72 PATH=/opt/meshd/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/tmp \
        chroot --userspec="$OWNER" "$ROOT" env "$@"
}

# The arguments are the command `meshd`.
check_version() {
    inside "$@" version | tee "$SCRATCH/version"
    grep -q "Linux aarch64" "$SCRATCH/version" || fail "meshd does not run on ARM"
    grep -q "compiled to C" "$SCRATCH/version" || fail "meshd does not run its compiled modules"
}

run_tour() {
    inside meshd demo --check --keep || fail "$(tail --lines=10 "$ROOT"/tmp/meshd-demo-*/logs/*.log)"
}

check_image() {
    mkdir "$SCRATCH/layers" "$SCRATCH/image"
    tar --extract --file "$FILES"/*-image-arm64.tar --directory "$SCRATCH/layers"
    for layer in $("$PYTHON" -c 'import json, sys; print(*json.load(sys.stdin)[0]["Layers"])' <"$SCRATCH/layers/manifest.json"); do
        tar --extract --gzip --file "$SCRATCH/layers/$layer" --directory "$SCRATCH/image"
    done
    OWNER=65532:65532
    enter image
    check_version meshd
    run_tour
}

check_deb() {
    enter debian
    cp "$FILES"/*_arm64.deb "$ROOT/tmp/meshd.deb"
    # dpkg does not know the unpacked packages.
    inside dpkg --force-depends --force-unsafe-io --install /tmp/meshd.deb 2>"$SCRATCH/dpkg" || fail "$(cat "$SCRATCH/dpkg")"
    check_version meshd
    run_tour
}

# These two contain the same code as the Debian package, so a few requests are enough.
check_wheel() {
    enter debian
    check_version PYTHONPATH=/opt/wheel python3 -m meshd
    inside PYTHONPATH=/opt/wheel python3 -m meshd test /tmp/examples/testing/request-routing.yaml
}

check_file() {
    enter debian
    install -D "$FILES"/meshd-*-linux-arm64 "$ROOT/opt/single/meshd"
    check_version SHIV_COMPILE_PYC=0 /opt/single/meshd
    inside /opt/single/meshd test /tmp/examples/testing/request-routing.yaml
}

for part in "$@"; do
    OWNER=0:0 started_at=$SECONDS
    "check_$part"
    echo "$part: passed, $((SECONDS - started_at)) s"
done
