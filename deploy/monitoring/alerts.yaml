# Alerts for Prometheus; `see` names the page that says what to do about each.  The job
# that scrapes the nodes must be named kvs.  A machine with groups has each metric once
# for each group, but raises one alert.
groups:
  - name: kvs
    rules:
      - alert: KvsNodeDown
        expr: up{job="kvs"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          see: docs/operations/troubleshooting.md#a-node-does-not-start
      - alert: KvsNotReady
        expr: min without (group) (kvs_ready) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is not ready for clients; /health/ready says why"
          see: docs/operations/monitoring.md#health-checks
      - alert: KvsNoPrimary
        expr: min without (group) (kvs_has_primary) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no primary, so conditional writes fail"
          see: docs/operations/troubleshooting.md#a-node-has-no-primary
      - alert: KvsPeerUndiallable
        expr: max without (group) (kvs_peer_undiallable) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot connect to {{ $labels.peer }}, which is alive"
          see: docs/operations/monitoring.md#alerts
      - alert: KvsGroupSilent
        expr: kvs_group_up == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The process of group {{ $labels.group }} of {{ $labels.instance }} does not answer"
          see: docs/operations/troubleshooting.md#a-group-does-not-answer
      - alert: KvsGroupCountsDiffer
        expr: max without (group) (kvs_group_count_mismatches) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} and another member have different values of KVS_GROUPS"
          see: docs/operations/troubleshooting.md#machines-have-different-numbers-of-groups
      - alert: KvsMemberDown
        expr: max without (group) (kvs_members - kvs_members_alive) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} believes that a member is down"
          see: docs/operations/troubleshooting.md#a-member-is-gone-for-good
      - alert: KvsDiskFull
        expr: max without (group) (kvs_disk_full) == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has a full disk and takes no new data"
          see: docs/operations/troubleshooting.md#the-disk-is-full
      - alert: KvsDiskNearlyFull
        expr: min without (group) (kvs_disk_free_bytes / kvs_disk_bytes) < 0.15
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has less than 15 % of its disk free"
          see: docs/operations/troubleshooting.md#the-disk-is-full
      - alert: KvsDiskFillsUp
        expr: min without (group) (kvs_disk_free_bytes) / sum without (group) (kvs_store_growth_bytes_per_second) < 86400
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} will have a full disk in {{ $value | humanizeDuration }}"
          see: docs/operations/troubleshooting.md#the-disk-fills-up
      - alert: KvsCapNear
        expr: max without (group) (kvs_data_bytes / ignoring (policy) (kvs_data_max_bytes{policy!~"allkeys.*"} > 0)) > 0.85
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has used 85 % of its cap, at which writes may fail"
          see: docs/operations/eviction.md#when-writes-fail
      - alert: KvsCapReached
        expr: max without (group) (kvs_cap_reached) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has reached its cap and refuses writes"
          see: docs/operations/eviction.md#when-writes-fail
      - alert: KvsCapsDiffer
        expr: max without (group) (kvs_cap_mismatches) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} and another member have different caps or eviction policies"
          see: docs/operations/eviction.md#set-a-cap
      - alert: KvsKeyPatternsDiffer
        expr: max without (group) (kvs_key_pattern_mismatches) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} and another member have different key patterns"
          see: docs/reference/configuration.md#key-patterns
      - alert: KvsMajorityKeysWait
        expr: max without (group) (kvs_majority_keys_waiting) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Commands for majority keys fail at {{ $labels.instance }}; kvs status says why"
          see: docs/operations/troubleshooting.md#majority-keys-wait
      - alert: KvsValueDamaged
        expr: sum without (group) (kvs_damaged_values) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has a damaged value on its disk"
          see: docs/operations/troubleshooting.md#a-value-is-damaged
      - alert: KvsDataDiffers
        expr: sum without (group) (increase(kvs_hash_mismatches_total[5m])) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has other data than another replica: this is a bug"
          see: docs/operations/troubleshooting.md#replicas-have-different-data
      - alert: KvsReplicationLag
        expr: max without (group) (kvs_replication_lag_seconds) > 10
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} waits for {{ $labels.peer }} to confirm writes"
          see: docs/operations/monitoring.md#alerts
      - alert: KvsClockWrong
        expr: max without (group) (abs(kvs_clock_ahead_seconds)) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} and {{ $labels.peer }} have different clocks"
          see: docs/operations/troubleshooting.md#clocks-are-wrong
      - alert: KvsAuthFilesDiffer
        expr: max without (group) (kvs_auth_file_mismatches) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} accepts other tokens than another node"
          see: docs/operations/troubleshooting.md#nodes-have-different-auth-files
      - alert: KvsOverloaded
        expr: sum without (group) (rate(kvs_requests_total{status="503",kind!="health"}[5m])) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} refuses requests"
          see: docs/operations/troubleshooting.md#clients-get-503
      - alert: KvsStaleAnswers
        expr: sum without (group) (rate(kvs_stale_answers_total[5m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} gives answers that may be stale"
          see: docs/operations/troubleshooting.md#answers-are-marked-kvs-stale
      - alert: KvsCompactionBlocked
        expr: max without (group) (kvs_compaction_blocked_seconds) > 3600
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot compact because of {{ $labels.peer }}"
          description: >-
            {{ $labels.peer }} has blocked compaction for {{ $value | humanizeDuration }}.
            {{- range printf "sum(kvs_compaction_waiting_bytes{instance=%q})" $labels.instance | query }}
            That costs {{ .Value | humanize1024 }}B so far.
            {{- end }}
            {{- range printf "min(kvs_disk_free_bytes{instance=%q}) / (sum(kvs_store_growth_bytes_per_second{instance=%q}) > 0)" $labels.instance $labels.instance | query }}
            At this rate the disk is full in {{ .Value | humanizeDuration }}.
            {{- end }}
          see: docs/operations/troubleshooting.md#compaction-is-blocked
      - alert: KvsWritesMissing
        expr: max without (group) (kvs_missing_writers) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot compact: writes are missing on every member"
          see: docs/operations/troubleshooting.md#compaction-is-blocked
      # Each replica of head office has the metrics of all shops; a shop raises one alert.
      - alert: KvsShopSilent
        expr: time() - max by (link) (kvs_link_last_contact_timestamp_seconds{end="office"}) > 900 and on (link) kvs_link_state{end="office",state="cut"}
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The shop {{ $labels.link }} has not reached head office for {{ $value | humanizeDuration }}"
          see: docs/operations/monitoring.md#alerts
      - alert: KvsLinkHeld
        expr: max by (link) (kvs_link_state{state="held"}) == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The link of {{ $labels.link }} is held; kvs link resume says why"
          see: docs/operations/monitoring.md#alerts
      # It does not ask for the state: on a bad line, a link is behind and cut in turn.
      - alert: KvsLinkBehind
        expr: max by (link) (kvs_link_behind_seconds) > 900 unless on (link) (kvs_link_state{state="held"} or time() - max by (link) (kvs_link_last_contact_timestamp_seconds{end="office"}) > 900)
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The link of {{ $labels.link }} has been behind for {{ $value | humanizeDuration }}; kvs status says why"
          see: docs/operations/monitoring.md#alerts
      - alert: KvsLogLinesDropped
        expr: sum without (group) (increase(kvs_log_lines_dropped_total[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} drops log lines: its log is blocked or cannot be written"
          see: docs/operations/monitoring.md#a-log-that-blocks
      - alert: KvsCertificateExpires
        expr: min without (group) (kvs_certificate_expires_timestamp_seconds) - time() < 1209600
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has a TLS certificate or CA that expires within two weeks"
          see: docs/operations/monitoring.md#alerts
