#!/bin/sh
# Make .venv and install meshd in it (editable), with compiled bytecode.
#   tools/venv.sh            what it needs to run
#   tools/venv.sh dev bench  also these dependency groups of pyproject.toml
#   tools/venv.sh --copy     a copy of meshd that works without this directory
#   tools/venv.sh --add ...  only install these packages
#   tools/venv.sh --python   only print the command of a suitable Python
# uv is used when it is there; else Python's own venv and pip. Versions are those of uv.lock (constraints.txt for pip).
set -eu
cd "$(dirname "$0")/.."
venv=${VENV:-.venv}

fail() {
    echo "meshd: $1" >&2
    exit 1
}

find_python() {
    for candidate in "${PYTHON:-python3}" python3.14 python3.13 python3.12 python3.11 python3.15; do
        if "$candidate" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then
            echo "$candidate"
            return
        fi
    done
    fail "Python 3.11 or newer is needed and was not found (set PYTHON to where it is; on macOS: brew install python)"
}

make_venv() {
    python=$(find_python)
    if command -v uv >/dev/null && uv venv --quiet --allow-existing --python "$python" "$venv"; then
        return
    fi
    "$python" -m venv "$venv" >/dev/null 2>&1 && return
    rm -rf "$venv"
    # Debian keeps venv in a package of its own.
    if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
        echo "meshd: installing python3-venv" >&2
        { apt-get update && apt-get install -y --no-install-recommends python3-venv; } >/dev/null 2>&1 || true
        "$python" -m venv "$venv" && return
    fi
    fail "Python cannot make a virtual environment here: sudo apt-get install python3-venv"
}

add() {
    if command -v uv >/dev/null; then
        uv pip install --quiet --python "$venv/bin/python" --refresh-package meshd-service-mesh -c constraints.txt "$@" && return
        echo "meshd: uv could not install; trying pip" >&2
    fi
    [ -e "$venv/bin/pip3" ] || "$venv/bin/python" -m ensurepip >/dev/null 2>&1 || true
    # Dependency groups came with pip 25.1.
    case " $* " in *" --group "*) "$venv/bin/python" -m pip install --quiet "pip>=25.1" ;; esac
    "$venv/bin/python" -m pip install --quiet --disable-pip-version-check --no-compile -c constraints.txt "$@"
}

# shellcheck disable=SC2086
add_libraries() {
    required=$("$venv/bin/python" tools/requirements.py required)
    optional=$("$venv/bin/python" tools/requirements.py optional)
    for group in "$@"; do required="$required --group $group"; done
    add --only-binary "$(echo $optional | tr ' ' ,)" $required $optional >/dev/null 2>&1 && return
    add $required || fail "a required library could not be installed: see the end of docs/install/packages.md"
    for library in $optional; do
        add --only-binary $library $library >/dev/null 2>&1 && continue
        problem=$("$venv/bin/python" -c 'from tools.requirements import compiler_problem; print(compiler_problem())')
        if [ -z "$problem" ]; then
            echo "meshd: building $library, which has no wheel for this Python" >&2
            add $library >"$venv/$library.log" 2>&1 && continue
            problem="its build failed (see $venv/$library.log)"
        fi
        echo "meshd: continuing without the optional library $library: it has no wheel, and $problem" >&2
    done
}

# The build hook need not try the optional libraries again.
export MESHD_WHEEL_OPTIONAL=0
case ${1:-} in
--python) find_python ;;
--add) shift && add "$@" ;;
--copy)
    make_venv
    add_libraries
    add --no-deps .
    ;;
*)
    # Half a minute without a word looks like a program that hangs.
    echo "meshd: preparing $venv; this takes a while, but only once" >&2
    [ -x "$venv/bin/python" ] || make_venv
    add_libraries "$@"
    add --no-deps -e .
    # pip would compile with one processor. Some packages contain files for other versions of Python, which do not compile.
    # The omitted packages are large, and little of them is imported.
    "$venv/bin/python" -m compileall -qq -j 0 -x '/(pip|setuptools|mypyc?|libcst|pygments)/' "$venv/lib" >/dev/null 2>&1 || true
    # An editable install leaves our own modules uncompiled; a sidecar that compiles first starts twice as slowly.
    "$venv/bin/python" -m compileall -q -j 0 meshd
    # What attrs writes for them is kept as well.
    "$venv/bin/python" -m meshd.internals.bytecode
    ;;
esac
