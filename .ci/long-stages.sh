# shellcheck shell=bash disable=SC2034
# The stages of .ci/before-release. `install` and `release` are those of .ci/stages.sh.

CHECKS=(upgrades nodes machines tutorials artefacts long mutants coverage schedules internals versions modules)
# Each stage keeps the machine busy or has real deadlines, so they run one after the other.
PHASES=(release "${CHECKS[@]}")
LAST_STAGE=""
NEED_RELEASE="upgrades nodes machines tutorials artefacts modules"

UPGRADES=(
    tests/interop/test_releases.py
    tests/interop/test_last_release.py
    tests/journeys/test_debian_systemd.py
    tests/docker/test_upgrades.py
    tests/kubernetes/test_upgrade.py
)

# pytest also succeeds if a missing program has made it skip all tests.
audit_skips() { "$PYTHON" -m tools.skips "$REPORTS/$STAGE.xml"; }

# Each worker has its own engine or node, for which it mostly waits. The timeout allows for the build of an image.
test_release() {
    MESHD_RELEASE=$RELEASE .venv/bin/pytest --verbose -n 3 --dist loadgroup --timeout=1800 \
        --junit-xml="$REPORTS/$STAGE.xml" "$(resume_flag)" "$@"
    audit_skips
}

stage_upgrades() { test_release "${UPGRADES[@]}"; }

stage_nodes() {
    tests test-nodes RELEASE="$RELEASE"
    audit_skips
}

# Debian has no Vite. The npm is that of the Node.js from .ci/install.
install_vite() {
    "$(dirname "$(readlink -f "$PROGRAMS/bin/node")")/npm" install --silent --prefix "$PROGRAMS/vite" vite@6
}

stage_machines() {
    attempt install_vite
    test_release tests/{docker,applications,kubernetes} "${UPGRADES[@]/#/--ignore=}" --ignore=tests/kubernetes/test_failures.py
}

stage_tutorials() {
    [ -d "${MESHD_CORPUS:-}" ] || { echo "MESHD_CORPUS must name Istio's test data: see docs/develop/tests.md" && return 1; }
    SELECTION=$(resume_flag) tests test-tutorials RELEASE="$RELEASE"
    audit_skips
}

stage_artefacts() { .ci/install-artefacts "$RELEASE"; }

stage_long() {
    attempt install_vite
    SELECTION="${UPGRADES[*]/#/--ignore=} --ignore=tests/tutorials $(resume_flag)" tests test-long MESHD_RELEASE=
    audit_skips
}

# Mutated code may delete the wrong files.
stage_mutants() {
    local results=$SCRATCH/nobody/meshd/build/mutants status=0 base
    base=${MUTANTS_BASE-$(.venv/bin/python -c 'from tests.support.system.releases import LAST_COMMIT; print(LAST_COMMIT)')}
    clone_for_nobody
    if [ -n "$base" ]; then
        # The clone has no history. The files of the base are enough for a comparison.
        base=$(git rev-parse --verify "$base^{tree}")
        git rev-list --objects "$base" | git pack-objects --quiet --stdout |
            setpriv --reuid=nobody --regid=nogroup --clear-groups \
                env HOME="$SCRATCH/nobody" git -C "$SCRATCH/nobody/meshd" index-pack --stdin >/dev/null
    fi
    attempt make_as_nobody .venv/.mutants
    # With the results of the last run, it tries only the mutants whose code or tests have changed.
    mkdir -p build/mutants
    install --directory --owner=nobody "$(dirname "$results")"
    rsync --archive --chown=nobody build/mutants/ "$results"
    make_as_nobody mutants BASE="$base" || status=$?
    rsync --archive --no-owner --no-group --delete "$results/" build/mutants
    return "$status"
}

stage_coverage() { make coverage; }

stage_schedules() { make test-schedules; }

stage_internals() { make test-no-internals; }

stage_versions() { make test-libraries; }

stage_modules() { make test-compiled WHEEL="$(ls "$RELEASE"/*linux_*.whl)"; }
