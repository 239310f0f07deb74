"""Import and export: backup files, and the formats of Redis, Consul and etcd."""
