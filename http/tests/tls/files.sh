#!/bin/sh
# Writes certificates and keys into the current folder, in the forms in which OpenSSL, Java, Windows and editors leave them.
set -eu

# issue NAME ISSUER KEY [OPTIONS]: without an issuer, the certificate is that of a root.
issue() {
    name=$1 issuer=$2 key=$3
    shift 3
    case $key in
        P-*) set -- -newkey ec -pkeyopt "ec_paramgen_curve:$key" "$@" ;;
        *) set -- -newkey "$key" "$@" ;;
    esac
    [ -z "$issuer" ] || set -- -CA "$issuer.crt" -CAkey "$issuer.key" "$@"
    openssl req -x509 -nodes -days 2 -subj "/CN=$name" -keyout "$name.key" -out "$name.crt" "$@"
}
leaf() {
    issue "$@" -addext basicConstraints=CA:FALSE -addext "subjectAltName=${names:-IP:127.0.0.1}"
}

issue ca '' P-256
issue other '' P-384
issue middle ca P-256
leaf good ca P-256
leaf deep middle P-256
leaf p384 ca P-384
leaf ed ca ed25519
leaf rsa ca rsa:2048
leaf p521 ca P-521
leaf short ca rsa:1024
leaf pss ca rsa-pss -pkeyopt rsa_keygen_bits:1024
leaf sha512 ca P-256 -sha512
leaf sha1 ca P-256 -sha1
leaf client ca P-256 -addext extendedKeyUsage=clientAuth
issue nameless ca P-256 -addext basicConstraints=CA:FALSE
names=DNS:127.0.0.1
leaf ipdns ca P-256

# Java writes an ECDSA key without its public key.
for name in good p384 deep; do
    openssl ec -in "$name.key" -no_public | openssl pkcs8 -topk8 -nocrypt -out "$name.java"
done
openssl ec -in good.key -param_enc explicit -out explicit.key
openssl pkcs8 -topk8 -in good.key -passout pass:test -out locked.key
openssl ec -in good.key -aes128 -passout pass:test -out locked1.key
openssl pkcs12 -export -in good.crt -inkey good.key -passout pass: -out good.p12
openssl pkcs12 -in good.p12 -passin pass: -nodes -out bag.pem
openssl crl2pkcs7 -nocrl -certfile good.crt -out good.p7b
openssl req -new -key good.key -subj /CN=good -out good.csr
openssl x509 -in good.crt -outform der -out good.der
openssl pkey -in good.key -outform der -out key.der
openssl x509 -in ca.crt -addtrust serverAuth -addtrust clientAuth -trustout | cat other.crt - > trusted.crt

cat good.key good.crt > both.pem
cat middle.crt deep.crt > reversed.crt
printf %s "$(cat deep.crt)" "$(cat middle.crt)" > joined.crt
cat deep.crt middle.crt > chain.crt
sed 3d other.crt | cat ca.crt - > damaged.crt
printf '\357\273\277%s\n' "$(cat good.key)" "$(cat good.crt)" | sed 's/$/\r/' > windows.pem
iconv -t utf-16 both.pem > utf16.pem
sed 's/^/    /' both.pem > indented.pem
tr '\n' ' ' < both.pem > folded.pem
