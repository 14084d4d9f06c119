# Alerts for Prometheus. docs/reference/alerts.md says what each means and what to do.
#
# They expect the nodes of a cluster as one job:
#
#     scrape_configs:
#       - job_name: jumpgate
#         scrape_interval: 10s
#         static_configs:
#           - targets: ["n1:7501", "n2:7501", "n3:7501", "n4:7501", "n5:7501"]
#     rule_files: ["alerts.yaml"]
#
# For several clusters, or another name, replace job="jumpgate". Every node reports the state of the whole cluster;
# the alerts use the worst report.

groups:
  - name: jumpgate-cluster
    rules:
      - alert: JumpgateNodeDown
        expr: up{job="jumpgate"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
      - alert: JumpgateAllDown
        expr: sum by (job) (up{job="jumpgate"}) == 0 or absent(up{job="jumpgate"})
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "no node answers: if all have stopped, data that they haven't kept is lost"
      - alert: JumpgateNewCluster
        # The clusters of the last hour, without the oldest one, and without those of which a node has said that they lost
        # nothing. Equal timestamps make sure that it said so in the same scrape, and not about a later cluster.
        expr: |
          count by (job) (
            max by (job, id) (max_over_time(jumpgate_cluster[1h:10s]))
            unless bottomk by (job) (1, min by (job, id) (min_over_time(timestamp(jumpgate_cluster)[1h:10s])))
            unless max by (job, id) (max_over_time((
              timestamp(jumpgate_cluster) == on (job, instance) group_left timestamp(jumpgate_started_without_loss)
                and on (job, instance) jumpgate_started_without_loss == 1
            )[1h:10s]))
          )
        # A node may know its cluster a moment before it knows how that began.
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "all nodes had stopped within the last hour, and data may be lost: their logs say how much"
      - alert: JumpgateTwoClusters
        expr: max by (job, own, own_nodes, rival, rival_nodes) (jumpgate_rival_cluster) > 0
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "the cluster {{ $labels.own }} on {{ $labels.own_nodes }} has a rival, {{ $labels.rival }} on {{ $labels.rival_nodes }}: choose one with jumpgate recover"
      - alert: JumpgateNodeNotReady
        expr: jumpgate_ready == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs and can't serve"
      - alert: JumpgateNoQuorum
        expr: max by (job) (jumpgate_quorum) == 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "no node is in contact with a majority: writes are refused"
      - alert: JumpgatePartitionsLost
        expr: max by (job) (jumpgate_partitions{state="lost"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions have no copy left"
      - alert: JumpgatePartitionsUnavailable
        expr: max by (job) (jumpgate_partitions{state="unavailable"}) > 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions have no primary"
      - alert: JumpgateCopiesMissing
        expr: max by (job) (jumpgate_partitions{state="reduced"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions have had fewer copies than they should for ten minutes"
      - alert: JumpgateZoneCannotBeLost
        # It is silent without zones. The time lets a node restart, and get its copies and its vote back.
        expr: min by (job, zone, by) (jumpgate_zone_can_be_lost) == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: >-
            zone {{ $labels.zone }} can't be lost:
            {{ if eq $labels.by "votes" }}the other zones have no majority{{ else if eq $labels.by "room" }}the other zones have no room for its copies{{ else }}it has the only copies of some partitions{{ end }}
      - alert: JumpgateLayoutRefused
        # The files disagree for a while if they are edited node by node.
        expr: max by (job) (jumpgate_layout_refusals) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "the zones or primaries in the nodes' files are not in force: jumpgate status says why"
      - alert: JumpgateLeaderChangesOften
        # Each restart may explain one.
        expr: |
          max by (job) (increase(jumpgate_leader_changes_total[15m]))
            - (sum by (job) (changes(process_start_time_seconds{job="jumpgate"}[15m])) or 0 * max by (job) (jumpgate_leader_changes_total))
            > 4
        labels: { severity: warning }
        annotations:
          summary: "the leader changed {{ $value | humanize }} times in a quarter of an hour, besides restarts"

  - name: jumpgate-clients
    rules:
      - alert: JumpgateRequestsFail
        expr: |
          sum by (job) (rate(jumpgate_http_requests_total{route=~"kv|list|batch|files",status=~"5.."}[5m]))
            > 0.01 * sum by (job) (rate(jumpgate_http_requests_total{route=~"kv|list|batch|files"}[5m]))
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "more than one request in a hundred fails"
      - alert: JumpgateRequestsSlow
        expr: |
          histogram_quantile(0.99, sum by (job, kind, le) (rate(jumpgate_http_request_duration_seconds_bucket{route="kv"}[5m])))
            > 0.25
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "one {{ $labels.kind }} in a hundred takes longer than {{ $value | humanizeDuration }}"
      - alert: JumpgateRedisCommandsFail
        # It lasts longer than its window, so that the failures of one moment don't raise it.
        expr: |
          sum by (job) (rate(jumpgate_redis_commands_total{result="failed"}[1m]))
            > 0.01 * sum by (job) (rate(jumpgate_redis_commands_total[1m]))
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "more than one Redis command in a hundred fails"
      - alert: JumpgateRedisCommandsSlow
        expr: |
          histogram_quantile(0.99, sum by (job, kind, le) (rate(jumpgate_redis_command_duration_seconds_bucket[1m]))) > 0.25
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "one Redis {{ $labels.kind }} in a hundred takes longer than 250 ms"
      - alert: JumpgateBusy
        expr: sum by (job) (rate(jumpgate_http_requests_total{status="429"}[5m])) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "clients are told to come back later"
      - alert: JumpgateConnectionsRefused
        expr: increase(jumpgate_client_connections_refused_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is at its limit of connections"
      - alert: JumpgateViewersCutOff
        expr: increase(jumpgate_feed_cut_off_total{reason="too_slow"}[10m]) > 10
        labels: { severity: warning }
        annotations:
          summary: "clients of {{ $labels.instance }} read the feed too slowly"

  - name: jumpgate-resources
    rules:
      - alert: JumpgateMemoryHigh
        # A cache that evicts is always nearly full.
        expr: |
          jumpgate_memory_bytes > 0.8 * jumpgate_memory_limit_bytes unless jumpgate_evicts == 1
            unless on (job, instance) (jumpgate_database_evicts == 1 unless jumpgate_database_limit_bytes)
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses more than 80 % of [limits] memory"
      - alert: JumpgateDatabaseMemoryHigh
        expr: |
          max by (job, db, name) (jumpgate_database_bytes / jumpgate_database_limit_bytes unless jumpgate_database_evicts == 1) > 0.8
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "database {{ $labels.db }} uses {{ $value | humanizePercentage }} of its memory, and refuses writes when that is full"
      - alert: JumpgateQueueGrows
        # The queue is long, and was never shorter in the last quarter of an hour than at its start.
        expr: |
          max by (job, db, name, key) (
            jumpgate_queue_length > 1000
              and jumpgate_queue_length > jumpgate_queue_length offset 15m
              and min_over_time(jumpgate_queue_length[15m]) >= jumpgate_queue_length offset 15m
          )
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the workers don't keep up with {{ $labels.key }} in database {{ $labels.db }}"
      - alert: JumpgateCertificateExpires
        expr: jumpgate_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        labels: { severity: warning }
        annotations:
          summary: "the certificate in {{ $labels.setting }} of {{ $labels.instance }} expires within a week, or has expired"
      - alert: JumpgateJournalBehind
        # Here the best report counts: a node that is cut off doesn't know of the others' disks.
        expr: jumpgate_journal_healthy == 0 or min by (job) (jumpgate_journal_behind_seconds) > 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}the journal of {{ . }} doesn't keep up{{ else }}writes that are older than 10 s are on no disk{{ end }}"
      - alert: JumpgateBackupOld
        # For daily backups. It is silent where none was ever taken. A cluster that has started empty no longer knows its last one.
        expr: time() - max by (job) (max_over_time(jumpgate_last_backup_timestamp_seconds[7d])) > 26 * 3600
        labels: { severity: warning }
        annotations:
          summary: "the last backup began {{ $value | humanizeDuration }} ago"
      - alert: JumpgateDescriptorsHigh
        expr: process_open_fds{job="jumpgate"} > 0.8 * process_max_fds{job="jumpgate"}
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is running out of file descriptors"
      - alert: JumpgateQueuesFull
        expr: rate(jumpgate_messages_dropped_total[5m]) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} drops messages to its peers because queues are full"
      - alert: JumpgateLateness
        expr: jumpgate_pulse_lateness_seconds > 0.02
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} gets its processor {{ $value | humanizeDuration }} late"
      - alert: JumpgateLossyLink
        expr: jumpgate_pulse_loss_ratio > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} loses {{ $value | humanizePercentage }} of what {{ $labels.peer }} sends"

  - name: jumpgate-soundness
    rules:
      - alert: JumpgateBadRecords
        expr: increase(jumpgate_differences_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "records at {{ $labels.instance }} were damaged: its memory or this program is faulty"
      - alert: JumpgateVerificationLate
        expr: jumpgate_verified_age_seconds > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the copies at {{ $labels.instance }} have not been compared for {{ $value | humanizeDuration }}"
      - alert: JumpgateStrangers
        expr: |
          sum by (instance, reason) (increase(jumpgate_rejected_total{reason=~"bad_code|unauthenticated|no_secret|no_certificate|certificate_.*|other_cluster|other_version"}[10m]))
            > 10
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses messages from outside of the cluster: {{ $labels.reason }}"
      - alert: JumpgateBitFlips
        expr: sum by (instance) (increase(jumpgate_rejected_total{reason="bad_checksum"}[1h])) > 0
        labels: { severity: warning }
        annotations:
          summary: "data is damaged on its way to {{ $labels.instance }}"
