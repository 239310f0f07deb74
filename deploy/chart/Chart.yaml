apiVersion: v2
name: twisted-kvs
description: A distributed, always available key-value store for HTTP and Redis clients
type: application
version: 0.11.0
appVersion: 0.11.0
kubeVersion: ">=1.25.0-0"
