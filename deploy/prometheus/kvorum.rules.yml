# Alerts on a kvorum cluster. Metrics: docs/reference/metrics.md. The job's name is that of the scrape.
groups:
  - name: kvorum
    rules:
      - alert: KvorumNodeDown
        expr: up{job="kvorum"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          action: "Look at its log. The others take its writes; start it again on the same data directory."

      - alert: KvorumTwoNodesDown
        expr: count(up{job="kvorum"} == 0) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} nodes do not answer"
          action: "Some keys may be without a quorum: kvorum status says how many partitions are."

      - alert: KvorumTooFewNodes
        expr: min(kvorum_members{state="staying"}) < max(kvorum_copies)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Each record has {{ $value }} copies, fewer than it should"
          action: "Add a node: if one more fails, reads and writes may stop. kvorum status says what would."

      - alert: KvorumTakesNoWrites
        expr: kvorum_writable == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} takes no writes"
          action: "Its disk is full or has failed: /health/ready on its administration port says which."

      - alert: KvorumPeersApart
        expr: kvorum_peer_connected == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no connection to {{ $labels.peer }}"
          action: "If both run, look at the network between them."

      - alert: KvorumRegionBehind
        expr: max by (region) (kvorum_region_behind_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Region {{ $labels.region }} lacks the writes of others from the last {{ $value | humanizeDuration }}"
          action: "Look at the network between the regions. Both go on; kvorum status says how long disks can keep deletes."

      - alert: KvorumRequestsFail
        expr: >-
          sum(rate(kvorum_requests_total{outcome=~"refused|unknown"}[5m]))
          / sum(rate(kvorum_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests are refused or have an unknown outcome"
          action: "Which table and outcome: sum by (table, operation, outcome) (rate(kvorum_requests_total[5m]))."

      - alert: KvorumSlow
        expr: >-
          histogram_quantile(0.99,
          sum by (le, operation) (rate(kvorum_request_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One {{ $labels.operation }} in a hundred takes longer than {{ $value | humanizeDuration }}"
          action: "Compare the nodes' loop lag and disks: one slow owner slows down all whose keys it holds."

      - alert: KvorumLoopBusy
        expr: >-
          histogram_quantile(0.99, sum by (le, instance) (rate(kvorum_loop_lag_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "What reaches {{ $labels.instance }} waits {{ $value | humanizeDuration }} until it is looked at"
          action: "The node has more to do than one core can: take other work from its machine, or send it fewer requests."

      - alert: KvorumOverloaded
        expr: rate(kvorum_overloads_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses requests because a bound is reached"
          action: "Its log and kvorum status say which bound; clients try again elsewhere by themselves."

      - alert: KvorumDiskFillsUp
        expr: >-
          predict_linear(kvorum_disk_free_bytes[6h], 24 * 3600) < 0
          or kvorum_disk_free_bytes < 2 * 1024 * 1024 * 1024
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day, or has less than 2 GiB left"
          action: "A node whose disk is full takes no writes. Add space, or drop tables that nobody needs."

      - alert: KvorumBackupOld
        expr: time() - max(kvorum_backup_due_seconds > 0) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The last complete backup is too old: the next one has been due for {{ $value | humanizeDuration }}"
          action: "See what kvorum backup says, in its terminal or the log of its service."

      - alert: KvorumBackupIncomplete
        expr: max(kvorum_backup_incomplete_ended_seconds) > max(kvorum_backup_ended_seconds)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The last backup is incomplete: it may lack acknowledged writes"
          action: "kvorum status names the regions that the backup could not read. Make a new backup when they are reachable."

      - alert: KvorumBackupMissing
        expr: max(kvorum_backup_ended_seconds) == 0
        for: 24h
        labels: {severity: warning}
        annotations:
          summary: "This cluster has never had a complete backup"
          action: "Start the backup service. If the cluster needs no backups, remove this rule."

      - alert: KvorumClockOff
        expr: abs(kvorum_clock_offset_seconds) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} off those of its peers"
          action: "Repair its time service: past max_clock_skew_ms it coordinates no last-write-wins put."

      - alert: KvorumCopiesMissing
        expr: sum(kvorum_copies_missing) > 0 and sum(kvorum_copies_missing) >= sum(kvorum_copies_missing offset 1h)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} copies are not whole, and in an hour they have not become fewer"
          action: "kvorum status says which node has yet to get them, and which one does not answer."

      - alert: KvorumKeepsCopies
        expr: kvorum_partitions_kept > 0
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps copies of {{ $value }} partitions that have other owners"
          action: "It waits for an owner that does not answer. If that one is gone for good: kvorum remove NAME --lost"

      - alert: KvorumDamagedRecords
        expr: increase(kvorum_quarantined_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found damaged records"
          action: "They are healed from the replicas; look after the disk that damaged them."

      - alert: KvorumRestartsOften
        expr: changes(kvorum_store_starts[1h]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has started {{ $value }} times within an hour"
          action: "The end of its log says why it stops."
