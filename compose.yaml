# Four nodes on one machine, three of them replicas, each with its own address and volume:
#
#   docker compose up -d
#
# or docker-compose, from 1.28 on.  HTTP clients use 127.0.0.1:8081 to 8084, Redis clients
# 6381 to 6384.  With --profile balancer, 6379 leads to the primary.  What may be set:
#
#   KVS_SECRET    the cluster's secret; without it a well-known one is used
#   KVS_FILES     a directory with secrets, which the nodes have at /run/kvs; it and its files
#                 must be readable for user 10001, and its name must begin with / or ./
#   KVS_SECRET_FILE, KVS_AUTH_FILE
#                 files in it: /run/kvs/secrets in place of KVS_SECRET, and /run/kvs/auth,
#                 with which clients need tokens; the cluster then needs a secret
#   KVS_ALLOWED_HOSTS, KVS_CORS_ORIGINS
#                 public names of this machine, and web sites that may use the nodes
#   KVS_LINK      for a shop: the file of kvs link add in it, such as /run/kvs/link
#   KVS_GROUPS    processes in each node, default 1; it can be raised, but not lowered.  With more,
#                 Redis clients must support Redis Cluster and reach the nodes' network
#   KVS_DATA_BYTES_MAX, KVS_EVICTION_POLICY
#                 for a cache, such as 512mb and allkeys-lru
#   KVS_ID_KEYS, KVS_MAJORITY_KEYS, KVS_EXEMPT_KEYS
#                 for your own ids and locks, see docs/guide/jobs.md
#   KVS_NET       the first three numbers of the nodes' network, default 10.77.0
#   KVS_PUBLISH   the address of this machine at which they can be asked; 0.0.0.0 is all
#   KVS_ANNOUNCE  the host that Sentinel and CLUSTER name, with the published ports; default KVS_PUBLISH,
#                 or 127.0.0.1 for 0.0.0.0.  Set it to "none" if these clients are in the nodes' network
#   BASE          the image to build on, see Dockerfile

x-node: &node
  image: twisted-kvs
  build:
    context: .
    args:
      BASE: ${BASE:-python:3.13-slim}
  # With groups, the nodes have Redis ports that are not published.
  command:
    - sh
    - -c
    - |
      host=$$(echo "$${ANNOUNCED_HOST:-$$PUBLISHED_HOST}" | tr A-Z a-z)
      case $$host in
        0.0.0.0 | :: | "[::]") host=127.0.0.1 ;;
        [!\[]*:*) host="[$$host]" ;;
        0 | false | no | off | null | 1 | true | yes | on)
          echo "KVS_ANNOUNCE: got $$host, expected a host, or none" >&2
          exit 2 ;;
      esac
      if [ "$$host" != none ] && [ "$${KVS_GROUPS:-1}" = 1 ]; then
        export KVS_REDIS_ANNOUNCE="$${KVS_REDIS_ANNOUNCE:-$$host:$$PUBLISHED_PORT}"
      fi
      exec twistd --nodaemon --pidfile= kvs
  restart: unless-stopped
  # A stop takes a few seconds, unless much data must be handed over.
  stop_grace_period: 5m
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-settings: &settings
  K: "3"
  VIEW: "${KVS_NET:-10.77.0}.21:8080,${KVS_NET:-10.77.0}.22:8080,${KVS_NET:-10.77.0}.23:8080,${KVS_NET:-10.77.0}.24:8080"
  KVS_REDIS_LISTEN: "6379"
  PUBLISHED_HOST: "${KVS_PUBLISH:-127.0.0.1}"
  ANNOUNCED_HOST: "${KVS_ANNOUNCE:-}"
  # Handed on from where compose is run, or from the file .env, if they are set there.
  KVS_SECRET:
  KVS_SECRET_FILE:
  KVS_AUTH_FILE:
  KVS_ALLOWED_HOSTS:
  KVS_CORS_ORIGINS:
  KVS_GROUPS:
  KVS_DATA_BYTES_MAX:
  KVS_EVICTION_POLICY:
  KVS_ID_KEYS:
  KVS_MAJORITY_KEYS:
  KVS_EXEMPT_KEYS:
  KVS_LINK:

# A directory, not single files: a container does not see that a mounted file was replaced.
# Without KVS_FILES it is an empty volume.
x-files: &files "${KVS_FILES:-files}:/run/kvs:ro"

services:
  kvs1:
    <<: *node
    environment:
      <<: *settings
      IPPORT: "${KVS_NET:-10.77.0}.21:8080"
      PUBLISHED_PORT: "6381"
    ports:
      - "${KVS_PUBLISH:-127.0.0.1}:8081:8080"
      - "${KVS_PUBLISH:-127.0.0.1}:6381:6379"
    volumes: ["kvs1:/data", *files]
    networks:
      kvs:
        ipv4_address: "${KVS_NET:-10.77.0}.21"
  kvs2:
    <<: *node
    environment:
      <<: *settings
      IPPORT: "${KVS_NET:-10.77.0}.22:8080"
      PUBLISHED_PORT: "6382"
    ports:
      - "${KVS_PUBLISH:-127.0.0.1}:8082:8080"
      - "${KVS_PUBLISH:-127.0.0.1}:6382:6379"
    volumes: ["kvs2:/data", *files]
    networks:
      kvs:
        ipv4_address: "${KVS_NET:-10.77.0}.22"
  kvs3:
    <<: *node
    environment:
      <<: *settings
      IPPORT: "${KVS_NET:-10.77.0}.23:8080"
      PUBLISHED_PORT: "6383"
    ports:
      - "${KVS_PUBLISH:-127.0.0.1}:8083:8080"
      - "${KVS_PUBLISH:-127.0.0.1}:6383:6379"
    volumes: ["kvs3:/data", *files]
    networks:
      kvs:
        ipv4_address: "${KVS_NET:-10.77.0}.23"
  kvs4:
    <<: *node
    environment:
      <<: *settings
      IPPORT: "${KVS_NET:-10.77.0}.24:8080"
      PUBLISHED_PORT: "6384"
    ports:
      - "${KVS_PUBLISH:-127.0.0.1}:8084:8080"
      - "${KVS_PUBLISH:-127.0.0.1}:6384:6379"
    volumes: ["kvs4:/data", *files]
    networks:
      kvs:
        ipv4_address: "${KVS_NET:-10.77.0}.24"
  balancer:
    profiles: [balancer]
    image: haproxy:lts-alpine
    restart: unless-stopped
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    environment:
      KVS_NET: "${KVS_NET:-10.77.0}"
    ports:
      - "${KVS_PUBLISH:-127.0.0.1}:6379:6379"
    volumes: ["./deploy/haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
    networks: [kvs]

networks:
  kvs:
    ipam:
      config:
        - subnet: "${KVS_NET:-10.77.0}.0/24"

volumes:
  files:
  kvs1:
  kvs2:
  kvs3:
  kvs4:
