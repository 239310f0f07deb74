# TLS for the nodes of compose.yaml; docs/operations/tls.md says how to make the files:
#
#   docker-compose -f compose.yaml -f deploy/compose.tls.yaml up -d
#
#   KVS_TLS_DIR   where node.crt, node.key and ca.crt are, default ./tls
#   KVS_TLS       allow: also accept plain text; default: require

x-tls: &tls
  environment:
    KVS_TLS_CERT: /run/tls/node.crt
    KVS_TLS_KEY: /run/tls/node.key
    KVS_TLS_CA: /run/tls/ca.crt
    KVS_TLS: "${KVS_TLS:-require}"
  volumes: ["${KVS_TLS_DIR:-./tls}:/run/tls:ro"]

services:
  kvs1: *tls
  kvs2: *tls
  kvs3: *tls
  kvs4: *tls
