#!/bin/sh
# Creates a certificate authority for tests and three certificates in the directory certs.
set -e
mkdir -p certs
cd certs
openssl req -x509 -newkey rsa:2048 -nodes -days 30 -subj "/CN=Test authority" -keyout ca.key -out ca.crt
for name in shop blog client; do
  openssl req -newkey rsa:2048 -nodes -subj "/CN=$name.example.com" -addext "subjectAltName=DNS:$name.example.com" \
    -keyout $name.key -out $name.csr
  openssl x509 -req -in $name.csr -CA ca.crt -CAkey ca.key -CAcreateserial -days 30 -copy_extensions copy -out $name.crt
done
