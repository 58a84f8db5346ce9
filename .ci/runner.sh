# shellcheck shell=bash disable=SC2034
# Runs stages, continues after a failure, and prints a table of results and times.

# The exit code after `run_stages`. A caller cannot test a return value, because that would turn off `set -e` in the stages.
STATUS=0

is_one_of() { [[ " ${*:2} " == *" $1 "* ]]; }

# The comment at the top of a script is its help.
exit_with_help() {
    sed -n '1d; /^#/!q; s/^# //p' ".ci/${0##*/}"
    echo "Stages: ${PHASES[*]// |/} $LAST_STAGE"
    exit 0
}

has_passed() { grep -qs '^passed' "$SCRATCH/$1.result"; }

run_stage() {
    local STAGE=$1 started result=passed
    rm -f "$REPORTS/$STAGE".{log,xml} "$REPORTS/$STAGE"-*.xml
    if is_one_of "$STAGE" "$NEED_RELEASE" && is_one_of release "${SELECTED[@]}" && ! has_passed release; then return 0; fi
    started=$SECONDS
    echo "== $STAGE starts after $SECONDS s, and writes ${REPORTS#"$PWD"/}/$STAGE.log"
    # In a condition, Bash would ignore `set -e` for the whole function.
    "stage_$STAGE" >"$REPORTS/$STAGE.log" 2>&1 &
    wait $! || result=FAILED
    echo "$result $((SECONDS - started))" >"$SCRATCH/$STAGE.result"
    # The output of a failed stage comes last, where readers look for it.
    [ "$result" = FAILED ] || print_log "$STAGE"
    echo "== $STAGE: $result"
}

print_log() { printf '\n== The output of %s\n%s\n' "$1" "$(cat "$REPORTS/$1.log")"; }

run_lane() {
    local stage
    for stage in "$@"; do
        if is_one_of "$stage" "${SELECTED[@]}"; then run_stage "$stage"; fi
    done
}

run_phase() {
    local lane lanes
    IFS='|' read -ra lanes <<<"$1"
    # shellcheck disable=SC2086
    for lane in "${lanes[@]}"; do run_lane $lane & done
    wait
}

# Fails unless all these stages have passed.
print_results() {
    local stage result seconds rows="" status=0
    for stage in "$@"; do
        result=omitted seconds=0
        [ ! -e "$SCRATCH/$stage.result" ] || read -r result seconds <"$SCRATCH/$stage.result"
        [ "$result" = passed ] || status=1
        [ "$result" != FAILED ] || print_log "$stage"
        rows+=$(printf '\n%-13s %-8s %3d:%02d' "$stage" "$result" $((seconds / 60)) $((seconds % 60)))
    done
    printf '\n%-13s %-8s %6s%s\n%-22s %3d:%02d\n' stage result time "$rows" all $((SECONDS / 60)) $((SECONDS % 60))
    return "$status"
}

select_stages() {
    local all stage wanted=("$@")
    read -ra all <<<"install ${PHASES[*]//|/} $LAST_STAGE"
    [ $# != 0 ] || wanted=("${all[@]}")
    for stage in "$@"; do
        is_one_of "$stage" "${all[@]}" || { echo "$0: there is no stage $stage; use some of: ${all[*]}" >&2 && exit 2; }
        [ "$stage" = "$LAST_STAGE" ] || wanted+=(install)
        if is_one_of "$stage" "$NEED_RELEASE" && ! has_release; then wanted+=(release); fi
    done
    SELECTED=()
    for stage in "${all[@]}"; do
        if is_one_of "$stage" "${wanted[@]}"; then SELECTED+=("$stage"); fi
    done
}

# These stages test a clone or a release. They would pass without the changes that are not committed.
require_commit() {
    local stage
    for stage in "${SELECTED[@]}"; do
        if is_one_of "$stage" fast demo release "$NEED_RELEASE" && [ -n "$(git status --porcelain 2>/dev/null)" ]; then
            echo "$0: the stage $stage tests only the last commit; commit or stash what \`git status\` shows" >&2
            exit 2
        fi
    done
}

descendants() {
    local child
    for child in $(pgrep --parent "$1"); do echo "$child" && descendants "$child"; done
}

# After Ctrl-C, the stages in the background would continue.
clean_up() {
    # shellcheck disable=SC2046
    [ -z "$(jobs -rp)" ] || kill $(for job in $(jobs -rp); do echo "$job" && descendants "$job"; done) 2>/dev/null || true
    rm -rf "$SCRATCH"
}

run_stages() {
    local phase
    if is_one_of --help "$@" || is_one_of -h "$@"; then exit_with_help; fi
    select_stages "$@"
    require_commit
    SCRATCH=$(mktemp -d)
    trap clean_up EXIT
    mkdir -p "$REPORTS"
    run_lane install
    if has_passed install || ! is_one_of install "${SELECTED[@]}"; then
        for phase in "${PHASES[@]}"; do run_phase "$phase"; done
        run_lane "$LAST_STAGE"
    fi
    print_results "${SELECTED[@]}" || STATUS=1
}
