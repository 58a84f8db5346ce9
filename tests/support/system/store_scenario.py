"""Shell functions with which an operator replaces a store. The caller defines the command ``meshd``."""

FUNCTIONS = """
umask 022
policy() {
    printf 'apiVersion: security.istio.io/v1\\nkind: PeerAuthentication\\nmetadata: {name: p-%s, namespace: %s}\\n' $1 $1
    echo 'spec: {mtls: {mode: STRICT}}'
}
# release FILE NAME...: commits a store whose only file has these policies.
release() {
    file=$1; shift
    rm -rf origin/$STORE; mkdir -p origin/$STORE; git init -q -b main origin
    for name; do echo ---; policy $name; done >origin/$STORE/$file
    git -C origin add -A
    git -C origin -c user.name=test -c user.email=test@example.com commit -qm change
}
policies() { echo $(meshd get peerauthentication -A | grep -oE '\\bp-[a-z]\\b' | sort -u); }
"""
