#!/bin/bash
# A resolver at the port $1, which knows one name.
cat >/tmp/unbound.conf <<END
server:
    interface: 0.0.0.0@$1
    access-control: 0.0.0.0/0 allow
    use-syslog: no
    module-config: iterator
    local-data: "www.example.test. A 192.0.2.80"
END
exec unbound -d -c /tmp/unbound.conf
