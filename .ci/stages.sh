# shellcheck shell=bash disable=SC2034
# The stages of .ci/run. Each is a function `stage_NAME`, and .ci/runner.sh runs them.

# A phase starts when the previous one has ended. `|` separates its lanes, which run side by side.
PHASES=(
    # The build, the checks that do not depend on real time, and the demo, whose certificates would expire beside slow tests.
    "release static | fast demo"
    # Tests with real deadlines. They often wait, so they share the machine.
    "node | docker | essential"
    # A slice has an engine or node of its own.
    slice
)
LAST_STAGE=skips
NEED_RELEASE="node docker slice"

# The Debian package of meshd uses the Python of the system. Distributions also build it with optimizations, which saves a
# fifth of the time.
export PYTHON=${PYTHON:-/usr/bin/python3}
if [ -z "${MESHD_CORPUS:-}" ] && [ -d ../shared/corpus ]; then MESHD_CORPUS=$(readlink -f ../shared/corpus) && export MESHD_CORPUS; fi
RELEASE=$PWD/dist/release
REPORTS=$PWD/build/reports

# Runs a target of the Makefile, and keeps the report of pytest for the list of skips.
tests() { make "$@" ARGS="--junit-xml=$REPORTS/$STAGE.xml ${SELECTION:-}"; }

lower_priority() { renice --priority "$1" --pid "$BASHPID" >/dev/null; }

stage_install() {
    .ci/install
    attempt make .venv/.interop GROUPS="bench wheel"
}

# Tests do not need the optimizations of the C compiler.
stage_release() {
    local commit
    commit=$(git rev-parse HEAD)
    rm -f "$RELEASE.commit"
    .venv/bin/python -m tools.release --quick --output "$RELEASE"
    echo "$commit" >"$RELEASE.commit"
}

# A change of the checks or of the manual leaves the programs of a release as they are.
has_release() {
    [ -e "$RELEASE/SHA256SUMS" ] && [ -s "$RELEASE.commit" ] &&
        git diff --quiet "$(cat "$RELEASE.commit")" HEAD -- ':!tests' ':!.ci' ':!*.md'
}

# The README's commands, as a newcomer runs them: without root rights, in a shallow clone with nothing beside it.
make_as_nobody() {
    local home=$SCRATCH/nobody
    setpriv --reuid=nobody --regid=nogroup --clear-groups env --chdir="$home/meshd" \
        -u MESHD_CORPUS -u XDG_CACHE_HOME -u XDG_CONFIG_HOME -u XDG_STATE_HOME -u XDG_RUNTIME_DIR \
        HOME="$home" USER=nobody LOGNAME=nobody PATH=/usr/bin:/bin make "$@"
}

clone_for_nobody() {
    local home=$SCRATCH/nobody
    [ ! -d "$home" ] || return 0
    git clone --quiet --depth 1 "file://$PWD" "$home/meshd"
    chmod 711 "$SCRATCH"
    chown -R nobody: "$home"
}

stage_fast() {
    local home=$SCRATCH/nobody files
    # Most steps of the release use one core. If they had to share it, the other core would be idle in the end.
    lower_priority 2
    clone_for_nobody
    attempt make_as_nobody .venv/.dev
    make_as_nobody test ARGS="--junit-xml=$home/fast.xml"
    cp "$home/fast.xml" "$REPORTS/fast-nobody.xml"

    echo "The fast tests that this user has skipped:"
    mapfile -t files < <(.venv/bin/python -m tools.skips --files "$REPORTS/fast-nobody.xml")
    .venv/bin/pytest -q -m "not slow" --junit-xml="$REPORTS/fast.xml" "${files[@]}"
}

stage_demo() {
    local home=$SCRATCH/nobody
    clone_for_nobody
    attempt make_as_nobody .venv/.run
    make_as_nobody demo ARGS=--check
    # The stage `release` compiles, so plain Python is enough here. The command must work without the clone.
    attempt make_as_nobody install ARGS=--plain
    rm -rf "$home/meshd/meshd"
    "$home/.local/bin/meshd" version | grep "request path: plain Python"
}

# Its many processes would delay the commands for the real node and engine, which have time limits.
stage_essential() { lower_priority 2 && tests test-essential; }

stage_slice() { tests test-slice RELEASE="$RELEASE"; }

shell_scripts() {
    git ls-files '*.sh'
    git grep -I --line-number -E '^#!/(usr/)?bin/(env )?(ba)?sh' -- ':!*.sh' | awk -F: '$2 == 1 {print $1}'
}

stage_static() {
    actionlint
    shell_scripts | xargs shellcheck --external-sources
    make types-darwin
}

stage_node() { SELECTION=--essential tests test-node RELEASE="$RELEASE"; }

stage_docker() { SELECTION=--essential tests test-docker RELEASE="$RELEASE"; }

stage_skips() {
    "$PYTHON" -m tools.skips --further "$REPORTS/fast-nobody.xml" "$REPORTS"/{fast,node,docker,essential,slice}.xml
}
