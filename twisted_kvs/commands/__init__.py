"""The commands of Redis that use keys: functions of a keyspace, without I/O."""
