#!/bin/bash
# Gives a new node the names below example.org, a network for load balancers, and certificates.
set -euo pipefail
address=$1
ip address replace "$address/32" dev lo
ip route replace 198.18.0.0/16 dev node0
cat >>node1/etc/Corefile <<END
example.org:53 {
 bind 10.200.0.1
 template IN A {
  answer "{{ .Name }} 60 IN A $address"
 }
 template ANY ANY
}
END
kill -USR1 "$(pgrep -x coredns)"

# As on Istio's pages, the certificates have RSA keys and the serial number 0, and most have no extensions.
mkdir -p certs; cd certs
issue() {  # FILE CA NAME [OPTIONS]
    openssl req -newkey rsa:2048 -nodes -keyout "$1.key" -subj "/CN=$3/O=$1" |
        openssl x509 -req -days 365 -CA "$2.crt" -CAkey "$2.key" -set_serial 0 -out "$1.crt" "${@:4}"
}
for ca in ca other-ca public-ca; do
    openssl req -x509 -days 365 -newkey rsa:2048 -nodes -subj "/CN=$ca" -keyout $ca.key -out $ca.crt
done
for name in httpbin hello client; do issue $name ca $name.example.com; done
issue other-httpbin other-ca httpbin.example.com
issue vault ca vault.outside.svc.cluster.local
issue sites public-ca sites -extfile <(echo 'subjectAltName=DNS:*.example.org,DNS:*.wiki.example.org')
