#!/bin/bash
# A virtual machine with Debian 13 as users have it: its own kernel, systemd, cgroup v2, AppArmor, Docker and ufw.
#   BASE=DIRECTORY machine.sh up | run COMMAND... | reboot | down
# It has no network card, and sees BASE/share as /share. The first `up` builds its disk, and `down` discards all changes.
# It needs root, and in PATH the programs that tests/support/servers/machine.py lists.
set -euo pipefail
SELF=$(readlink -f "$0")
BASE=${BASE:?set BASE to a writable directory}
JOBS=$BASE/share/jobs

build() {  # DIRECTORY
    local root=$1/root packages=linux-image-amd64,systemd-sysv,dbus,apparmor,ufw,iptables,nftables,ca-certificates,curl,python3
    packages+=,docker.io,docker-cli,docker-compose,busybox-static
    packages+=,containernetworking-plugins,conntrack,etcd-server,jq  # for node.sh
    # mmdebstrap does not read the settings of the host, which may use a mirror with older lists.
    apt-config dump Acquire::Check-Valid-Until >"$1/apt.conf"
    mmdebstrap --quiet --variant=important --aptopt="$1/apt.conf" --dpkgopt=force-unsafe-io --include=$packages trixie "$root"
    echo server >"$root/etc/hostname"
    printf '127.0.0.1 localhost\n127.0.1.1 server\n' >"$root/etc/hosts"
    : >"$root/etc/resolv.conf"
    mkdir "$root/share"
    echo 'share /share 9p trans=virtio,msize=524288 0 0' >"$root/etc/fstab"
    printf '%s\n' '[Unit]' RequiresMountsFor=/share '[Service]' User=root WorkingDirectory=/root Environment=BASE=/ \
        'ExecStart=/bin/bash /share/machine.sh serve' '[Install]' WantedBy=multi-user.target >"$root/etc/systemd/system/jobs.service"
    chroot "$root" systemctl --quiet enable jobs.service
    chroot "$root" systemctl --quiet disable etcd.service
    cp "$root"/boot/vmlinuz-* "$1/kernel"; cp "$root"/boot/initrd.img-* "$1/initrd"
    mke2fs -q -t ext4 -d "$root" "$1/disk" 12G
    rm -rf --one-file-system "$root"
}

# To get newer packages, delete this directory.
BUILT=${XDG_CACHE_HOME:-$HOME/.cache}/meshd-ci/machine-$(declare -f build | cksum | cut -d' ' -f1)

prepare() {
    [ ! -d "$BUILT" ] || return 0
    mkdir -p "$(dirname "$BUILT")"
    WORK=$(mktemp -d "$BUILT.XXXXXX"); chmod 755 "$WORK"
    trap 'rm -rf --one-file-system "$WORK"' EXIT
    build "$WORK"
    mv --no-target-directory "$WORK" "$BUILT"
}

wait_file() { until [ -s "$1" ]; do kill -0 "$(cat "$BASE/pid")"; sleep 0.5; done; }

# The machine runs this. A job is a script in the shared directory.
serve() {
    cd /root; JOBS=/share/jobs
    exec 3<> <(:)  # An emulated processor would be busy with the starts of `sleep`.
    echo up >$JOBS/started
    while :; do
        for job in "$JOBS"/*.ready; do
            [ -e "$job" ] || continue
            rm "$job"; job=${job%.ready}
            (set +e; bash "$job" <"$job.in" >"$job.out" 2>"$job.err" 3>&-; echo $? >"$job.code") &
        done
        read -r -t 0.5 -u 3 || true
    done
}

submit() {  # COMMAND...
    JOB=$(mktemp -p "$JOBS")
    printf '%q ' "$@" >"$JOB"; cat >"$JOB.in"; : >"$JOB.ready"
}

run() {  # COMMAND...
    submit "$@"; wait_file "$JOB.code"
    cat "$JOB.out"; cat "$JOB.err" >&2
    local code; code=$(cat "$JOB.code"); rm "$JOB" "$JOB".*
    return "$code"
}

wait_boot() { wait_file "$JOBS/started"; run systemctl is-system-running --wait </dev/null || true; }

up() {
    prepare
    rm -rf "$JOBS"; mkdir -p "$JOBS"; cp "$SELF" "$BASE/share/"
    # Without KVM, the processor is emulated, and programs are 10 to 20 times slower.
    # Newer models copy memory with instructions that are slow in emulation. The overlay of the disk is in TMPDIR.
    TMPDIR=$BASE qemu-system-x86_64 -accel kvm -accel tcg,thread=multi -cpu Westmere -smp 2 -m 4G -nic none -vga none -display none \
        -daemonize -pidfile "$BASE/pid" -serial "file:$BASE/console.log" -kernel "$BUILT/kernel" -initrd "$BUILT/initrd" \
        -append 'root=/dev/vda rw console=ttyS0 mitigations=off init_on_alloc=0 systemd.default_timeout_start_sec=900 systemd.default_device_timeout_sec=900' \
        -drive "file=$BUILT/disk,format=raw,if=virtio,snapshot=on" -virtfs "local,path=$BASE/share,mount_tag=share,security_model=none"
    wait_boot
}

reboot() { rm "$JOBS/started"; submit systemctl reboot </dev/null; wait_boot; }

down() {
    [ -e "$BASE/pid" ] || return 0
    local pid; pid=$(cat "$BASE/pid")
    kill "$pid"; while [ -e "$BASE/pid" ] && kill -0 "$pid" 2>/dev/null; do sleep 0.5; done
}

case ${1:-} in
    up | run | reboot | down | serve) "$@" ;;
    *) sed -n 2,5p "$SELF"; exit 2 ;;
esac
