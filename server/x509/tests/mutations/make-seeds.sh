#!/bin/bash
# Recreates the certificate chains for the mutation tests and the fuzz target, and discards their keys.
# Needs OpenSSL 3.0 or 3.1: later releases do not issue version 1 certificates this way.
set -euo pipefail
seeds=$(cd "$(dirname "$0")/../../../../proto/fuzz/seeds/x509_chain" && pwd)
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
cd "$work"

# issue NAME ISSUER COMMON_NAME DAYS [EXTENSION...] writes the certificate and its intermediates as concatenated DER.
issue() {
    local name=$1 issuer=$2 subject=$3 options=(-days "$4")
    shift 4
    printf '%s\n' "$@" >extensions
    if (($#)); then options+=(-extfile extensions); fi
    if [[ $issuer == "$name" ]]; then options+=(-key "$name.key"); else options+=(-CA "$issuer" -CAkey "$issuer.key"); fi
    openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$name.key"
    openssl req -new -key "$name.key" -subj "/CN=$subject" | openssl x509 -req "${options[@]}" -outform DER -out "$name"
    cp "$name" "$seeds/$name"
    if [[ $issuer != root && $issuer != "$name" ]]; then cat "$seeds/$issuer" >>"$seeds/$name"; fi
}

host=db.example.org
names=subjectAltName=DNS:$host,IP:192.0.2.1
ca=basicConstraints=critical,CA:TRUE
issue root root Root 30 $ca keyUsage=keyCertSign
issue intermediate root Intermediate 30 $ca,pathlen:0
issue second_intermediate intermediate Second 30 $ca
issue constrained_ca root Constrained 30 $ca 'nameConstraints=critical,permitted;DNS:example.net'

issue valid intermediate Server 30 "$names" extendedKeyUsage=serverAuth keyUsage=digitalSignature
issue valid_version_1 root $host 30
issue valid_wildcard_ca root Wildcard 30 $ca 'subjectAltName=DNS:*.example.org'

issue expired root $host 1 "$names"
issue other_host root $host 30 subjectAltName=DNS:db.example.net
issue client_only root $host 30 "$names" extendedKeyUsage=clientAuth
issue unknown_extension root $host 30 "$names" 1.2.3.4=critical,ASN1:NULL
issue self_signed self_signed Root 30 "$names"
issue issued_by_leaf other_host Server 30 "$names"
issue path_too_long second_intermediate $host 30 "$names"
issue outside_constraint constrained_ca $host 30 "$names"
