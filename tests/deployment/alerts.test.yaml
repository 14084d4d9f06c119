# Tests of some alerts: `promtool test rules tests/deployment/alerts.test.yaml`; check.sh runs them.
rule_files: [../../deploy/alerts.yaml]
evaluation_interval: 30s
tests:
  - name: one of two nodes is down, then both
    interval: 10s
    input_series:
      - series: up{job="jumpgate", instance="n1"}
        values: 1x30 0x30
      - series: up{job="jumpgate", instance="n2"}
        values: 0x60
    alert_rule_test:
      - alertname: JumpgateAllDown
        eval_time: 4m
        exp_alerts: []
      - alertname: JumpgateAllDown
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, job: jumpgate}
            exp_annotations:
              summary: "no node answers: if all have stopped, data that they haven't kept is lost"
  - name: no node is scraped any more
    interval: 10s
    input_series: []
    alert_rule_test:
      - alertname: JumpgateAllDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: jumpgate}
            exp_annotations:
              summary: "no node answers: if all have stopped, data that they haven't kept is lost"
  - name: nodes without jumpgate_started_without_loss restart one by one, then all at once
    interval: 10s
    input_series:
      - series: jumpgate_cluster{job="jumpgate", instance="n1", id="a"}
        values: 1x10 _x5 1x45 _x300
      - series: jumpgate_cluster{job="jumpgate", instance="n2", id="a"}
        values: 1x60 _x300
      - series: jumpgate_cluster{job="jumpgate", instance="n1", id="b"}
        values: _x70 1x600
    alert_rule_test:
      - alertname: JumpgateNewCluster
        eval_time: 11m
        exp_alerts: []
      - alertname: JumpgateNewCluster
        eval_time: 15m
        exp_alerts: &data_may_be_lost
          - exp_labels: {severity: critical, job: jumpgate}
            exp_annotations:
              summary: "all nodes had stopped within the last hour, and data may be lost: their logs say how much"
      - alertname: JumpgateNewCluster
        eval_time: 80m
        exp_alerts: []
  - name: a planned restart loses nothing, which the node learns a scrape late
    interval: 10s
    input_series:
      - series: jumpgate_cluster{job="jumpgate", instance="n1", id="a"}
        values: 1x60 stale
      - series: jumpgate_cluster{job="jumpgate", instance="n1", id="b"}
        values: _x70 1x400
      - series: jumpgate_started_without_loss{job="jumpgate", instance="n1"}
        values: 0x60 stale _x8 0 1x399
    alert_rule_test:
      - {alertname: JumpgateNewCluster, eval_time: 0m, exp_alerts: []}
      - {alertname: JumpgateNewCluster, eval_time: 12m, exp_alerts: []}
      - {alertname: JumpgateNewCluster, eval_time: 15m, exp_alerts: []}
      - {alertname: JumpgateNewCluster, eval_time: 70m, exp_alerts: []}
      - {alertname: JumpgateNewCluster, eval_time: 70m30s, exp_alerts: []}
      - {alertname: JumpgateNewCluster, eval_time: 75m, exp_alerts: []}
  - name: a cluster that began without loss dies
    interval: 10s
    input_series:
      - series: jumpgate_cluster{job="jumpgate", instance="n1", id="a"}
        values: 1x60 stale
      - series: jumpgate_cluster{job="jumpgate", instance="n1", id="b"}
        values: _x70 1x400
      - series: jumpgate_started_without_loss{job="jumpgate", instance="n1"}
        values: 1x60 stale _x8 0x400
    alert_rule_test:
      - {alertname: JumpgateNewCluster, eval_time: 9m, exp_alerts: []}
      - {alertname: JumpgateNewCluster, eval_time: 13m, exp_alerts: *data_may_be_lost}
      - {alertname: JumpgateNewCluster, eval_time: 69m, exp_alerts: *data_may_be_lost}
      - {alertname: JumpgateNewCluster, eval_time: 72m, exp_alerts: []}
  - name: a planned restart follows one that lost data, whose series has no mark of its end
    interval: 10s
    input_series:
      - series: jumpgate_cluster{job="jumpgate", instance="n1", id="a"}
        values: 1x60 stale
      - series: jumpgate_cluster{job="jumpgate", instance="n1", id="b"}
        values: _x70 1x50
      - series: jumpgate_cluster{job="jumpgate", instance="n1", id="c"}
        values: _x125 1x400
      - series: jumpgate_started_without_loss{job="jumpgate", instance="n1"}
        values: 0x120 _x4 1x400
    alert_rule_test:
      - {alertname: JumpgateNewCluster, eval_time: 15m, exp_alerts: *data_may_be_lost}
      - {alertname: JumpgateNewCluster, eval_time: 30m, exp_alerts: *data_may_be_lost}
      - {alertname: JumpgateNewCluster, eval_time: 69m, exp_alerts: *data_may_be_lost}
      - {alertname: JumpgateNewCluster, eval_time: 72m, exp_alerts: []}
  - name: n3 is forced to found a cluster of its own, and later gives way
    interval: 10s
    input_series:
      - series: jumpgate_rival_cluster{job="jumpgate", instance="n1", own="a", own_nodes="n1,n2", rival="b", rival_nodes="n3"}
        values: _x6 1x30 stale
      - series: jumpgate_rival_cluster{job="jumpgate", instance="n2", own="a", own_nodes="n1,n2", rival="b", rival_nodes="n3"}
        values: _x6 1x30 stale
    alert_rule_test:
      - {alertname: JumpgateTwoClusters, eval_time: 50s, exp_alerts: []}
      - alertname: JumpgateTwoClusters
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: jumpgate, own: a, own_nodes: "n1,n2", rival: b, rival_nodes: n3}
            exp_annotations:
              summary: "the cluster a on n1,n2 has a rival, b on n3: choose one with jumpgate recover"
      - {alertname: JumpgateTwoClusters, eval_time: 8m, exp_alerts: []}
  - name: the disk of n1 fails briefly, then for long, and n2 is cut off
    interval: 10s
    input_series:
      - series: jumpgate_journal_healthy{job="jumpgate", instance="n1"}
        values: 1x10 0x10 1x38 0x60
      - series: jumpgate_journal_healthy{job="jumpgate", instance="n2"}
        values: 1x120
      - series: jumpgate_journal_behind_seconds{job="jumpgate", instance="n1"}
        values: 0.6x120
      - series: jumpgate_journal_behind_seconds{job="jumpgate", instance="n2"}
        values: 20+10x120
    alert_rule_test:
      - {alertname: JumpgateJournalBehind, eval_time: 8m, exp_alerts: []}
      - alertname: JumpgateJournalBehind
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: jumpgate, instance: n1}
            exp_annotations:
              summary: "the journal of n1 doesn't keep up"
  - name: a partition is on no disk, then writes are far behind
    interval: 10s
    input_series:
      - series: jumpgate_journal_healthy{job="jumpgate", instance="n1"}
        values: 1x120
      - series: jumpgate_journal_behind_seconds{job="jumpgate", instance="n1"}
        values: Inf Inf Inf Inf Inf Inf 20+10x54 0.6x60
    alert_rule_test:
      - {alertname: JumpgateJournalBehind, eval_time: 4m, exp_alerts: []}
      - {alertname: JumpgateJournalBehind, eval_time: 11m, exp_alerts: []}
      - alertname: JumpgateJournalBehind
        eval_time: 5m10s
        exp_alerts:
          - exp_labels: {severity: warning, job: jumpgate}
            exp_annotations:
              summary: "writes that are older than 10 s are on no disk"
  - name: one backup is missed, and later the cluster starts empty and none follows
    interval: 1h
    input_series:
      - series: jumpgate_last_backup_timestamp_seconds{job="jumpgate", instance="n1"}
        values: 0x29 108000x5 stale
    alert_rule_test:
      - {alertname: JumpgateBackupOld, eval_time: 25h, exp_alerts: []}
      - alertname: JumpgateBackupOld
        eval_time: 27h
        exp_alerts: &backup_is_old
          - exp_labels: {severity: warning, job: jumpgate}
            exp_annotations:
              summary: "the last backup began 1d 3h 0m 0s ago"
      - {alertname: JumpgateBackupOld, eval_time: 31h, exp_alerts: []}
      - {alertname: JumpgateBackupOld, eval_time: 57h, exp_alerts: *backup_is_old}
  - name: Redis commands fail and are slow for a moment, and later for minutes
    interval: 10s
    input_series:
      - series: jumpgate_redis_commands_total{job="jumpgate", instance="n1", kind="write", result="done"}
        values: 0+100x120
      - series: jumpgate_redis_commands_total{job="jumpgate", instance="n1", kind="write", result="failed"}
        values: 0x12 500x47 500+10x60
      - series: jumpgate_redis_command_duration_seconds_bucket{job="jumpgate", instance="n1", kind="write", le="0.1"}
        values: 0+100x120
      - series: jumpgate_redis_command_duration_seconds_bucket{job="jumpgate", instance="n1", kind="write", le="1"}
        values: 0+100x12 1800+100x47 6600+110x60
      - series: jumpgate_redis_command_duration_seconds_bucket{job="jumpgate", instance="n1", kind="write", le="+Inf"}
        values: 0+100x12 1800+100x47 6600+110x60
    alert_rule_test:
      - {alertname: JumpgateRedisCommandsFail, eval_time: 5m30s, exp_alerts: []}
      - {alertname: JumpgateRedisCommandsSlow, eval_time: 7m30s, exp_alerts: []}
      - alertname: JumpgateRedisCommandsFail
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, job: jumpgate}
            exp_annotations:
              summary: "more than one Redis command in a hundred fails"
      - alertname: JumpgateRedisCommandsSlow
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: warning, job: jumpgate, kind: write}
            exp_annotations:
              summary: "one Redis write in a hundred takes longer than 250 ms"
  - name: the leader changes with each restart, and later without any
    interval: 1m
    input_series:
      - series: jumpgate_leader_changes_total{job="jumpgate", instance="n1"}
        values: 0+1x6 6x23 6+1x20
      - series: process_start_time_seconds{job="jumpgate", instance="n2"}
        values: 0+60x6 360x44
    alert_rule_test:
      - {alertname: JumpgateLeaderChangesOften, eval_time: 8m, exp_alerts: []}
      - alertname: JumpgateLeaderChangesOften
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: jumpgate}
            exp_annotations:
              summary: "the leader changed 15 times in a quarter of an hour, besides restarts"
  - name: a queue and a cache are near their limits, and only the queue's workers fall behind
    interval: 1m
    input_series:
      - series: jumpgate_database_bytes{job="jumpgate", instance="n1", db="0", name="jobs"}
        values: 90x30
      - series: jumpgate_database_bytes{job="jumpgate", instance="n1", db="2", name="cache"}
        values: 100x30
      - series: jumpgate_database_limit_bytes{job="jumpgate", instance="n1", db="0", name="jobs"}
        values: 100x30
      - series: jumpgate_database_limit_bytes{job="jumpgate", instance="n1", db="2", name="cache"}
        values: 100x30
      - series: jumpgate_database_evicts{job="jumpgate", instance="n1", db="2", name="cache"}
        values: 1x30
      - series: jumpgate_queue_length{job="jumpgate", instance="n1", db="0", name="jobs", key="mail"}
        values: 0+100x30
      - series: jumpgate_queue_length{job="jumpgate", instance="n1", db="0", name="jobs", key="reports"}
        values: 9000-100x30
    alert_rule_test:
      - alertname: JumpgateDatabaseMemoryHigh
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: jumpgate, db: "0", name: jobs}
            exp_annotations:
              summary: "database 0 uses 90% of its memory, and refuses writes when that is full"
      - alertname: JumpgateQueueGrows
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: jumpgate, db: "0", name: jobs, key: mail}
            exp_annotations:
              summary: "the workers don't keep up with mail in database 0"
  - name: a database that evicts without a limit of its own fills one node, and other data fills another
    interval: 1m
    input_series:
      - series: jumpgate_memory_bytes{job="jumpgate", instance="n1"}
        values: 90x5
      - series: jumpgate_memory_bytes{job="jumpgate", instance="n2"}
        values: 90x5
      - series: jumpgate_memory_limit_bytes{job="jumpgate", instance="n1"}
        values: 100x5
      - series: jumpgate_memory_limit_bytes{job="jumpgate", instance="n2"}
        values: 100x5
      - series: jumpgate_database_evicts{job="jumpgate", instance="n1", db="2"}
        values: 1x5
    alert_rule_test:
      - alertname: JumpgateMemoryHigh
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, job: jumpgate, instance: n2}
            exp_annotations:
              summary: "n2 uses more than 80 % of [limits] memory"
  - name: a certificate has eight days left
    interval: 1h
    input_series:
      - series: jumpgate_certificate_expiry_timestamp_seconds{job="jumpgate", instance="n1", setting="security.tls_cert"}
        values: 691200x30
    alert_rule_test:
      - alertname: JumpgateCertificateExpires
        eval_time: 23h
        exp_alerts: []
      - alertname: JumpgateCertificateExpires
        eval_time: 25h
        exp_alerts:
          - exp_labels: {severity: warning, job: jumpgate, instance: n1, setting: security.tls_cert}
            exp_annotations:
              summary: "the certificate in security.tls_cert of n1 expires within a week, or has expired"
  - name: zone a has sole copies for five minutes, b for long as one node sees it, and c has too many votes
    interval: 1m
    input_series:
      - series: jumpgate_zone_can_be_lost{job="jumpgate", instance="n1", zone="a", by="copies"}
        values: 1 0x5 1x20
      - series: jumpgate_zone_can_be_lost{job="jumpgate", instance="n1", zone="b", by="copies"}
        values: 1x26
      - series: jumpgate_zone_can_be_lost{job="jumpgate", instance="n2", zone="b", by="copies"}
        values: 1 0x15 1x10
      - series: jumpgate_zone_can_be_lost{job="jumpgate", instance="n1", zone="b", by="votes"}
        values: 1x26
      - series: jumpgate_zone_can_be_lost{job="jumpgate", instance="n1", zone="c", by="votes"}
        values: 1 0x15 1x10
      - series: jumpgate_zone_can_be_lost{job="jumpgate", instance="n2", zone="c", by="votes"}
        values: 1 0x15 1x10
    alert_rule_test:
      - {alertname: JumpgateZoneCannotBeLost, eval_time: 6m, exp_alerts: []}
      - alertname: JumpgateZoneCannotBeLost
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: jumpgate, zone: b, by: copies}
            exp_annotations:
              summary: "zone b can't be lost: it has the only copies of some partitions"
          - exp_labels: {severity: warning, job: jumpgate, zone: c, by: votes}
            exp_annotations:
              summary: "zone c can't be lost: the other zones have no majority"
      - {alertname: JumpgateZoneCannotBeLost, eval_time: 18m, exp_alerts: []}
  - name: files disagree for five minutes, and later one node reports a refusal for long
    interval: 1m
    input_series:
      - series: jumpgate_layout_refusals{job="jumpgate", instance="n1"}
        values: 1x5 0x30
      - series: jumpgate_layout_refusals{job="jumpgate", instance="n2"}
        values: 1x5 0x3 2x15 0x10
    alert_rule_test:
      - {alertname: JumpgateLayoutRefused, eval_time: 5m, exp_alerts: []}
      - {alertname: JumpgateLayoutRefused, eval_time: 15m, exp_alerts: []}
      - alertname: JumpgateLayoutRefused
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: warning, job: jumpgate}
            exp_annotations:
              summary: "the zones or primaries in the nodes' files are not in force: jumpgate status says why"
      - {alertname: JumpgateLayoutRefused, eval_time: 27m, exp_alerts: []}
  - name: a cluster without zones and chosen primaries
    interval: 1m
    input_series:
      - series: up{job="jumpgate", instance="n1"}
        values: 1x20
    alert_rule_test:
      - {alertname: JumpgateZoneCannotBeLost, eval_time: 15m, exp_alerts: []}
      - {alertname: JumpgateLayoutRefused, eval_time: 15m, exp_alerts: []}
