# shellcheck shell=bash
# The settings of the scripts in this directory.
export CI=true NO_COLOR=1 DEBIAN_FRONTEND=noninteractive PIP_DISABLE_PIP_VERSION_CHECK=1
PROGRAMS=${XDG_CACHE_HOME:-$HOME/.cache}/meshd-ci
export PATH=$PROGRAMS/bin:$PATH

# Runs a command that downloads something, up to three times.
attempt() {
    local pause
    for pause in 0 10 30; do
        sleep "$pause"
        "$@" && return
    done
    echo "failed three times: $*" >&2
    return 1
}
