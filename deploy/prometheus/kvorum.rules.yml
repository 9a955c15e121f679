# Alert rules for one kvorum cluster, scraped as the job "kvorum" (see prometheus.yml). The annotation
# `runbook` names the entry in the manual that explains each alert.
groups:
  - name: kvorum
    rules:
      # Targets with the same host are one machine, except on a loopback address.
      - record: kvorum:target_up
        expr: >-
          label_replace(label_replace(up{job="kvorum"}, "host", "$1", "instance", "(.*?)(?::[0-9]+)?"),
          "host", "$1", "instance", "((?:127[.][0-9.]+|localhost|.::1.):[0-9]+)")

      # The name and zone of each machine. A dead machine reports nothing, so it keeps the result of
      # the previous evaluation. A machine that has never responded is named after its host.
      - record: kvorum:machine_info
        expr: >-
          topk by (host) (1, group by (host, machine, zone)
          (kvorum_node_info{machine!=""} * on (instance) group_left (host) kvorum:target_up))
          or on (host) (kvorum:machine_info and on (host) kvorum:target_up)
          or on (host) label_replace(group by (host) (kvorum:target_up), "machine", "$1", "host", "(.*)")

      # The metric `up`, with the labels `machine` and `zone`. Multiplying a node's metric by it adds
      # these labels to that metric.
      - record: kvorum:up
        expr: >-
          max without (host)
          (kvorum:target_up * on (host) group_left (machine, zone) kvorum:machine_info)

      - alert: KvorumMachineDown
        expr: count by (machine, zone) (kvorum:up == 0) > 1 unless on (machine) kvorum:up == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "All {{ $value }} nodes of machine {{ $labels.machine }} are unreachable"
          action: "Check the machine and the log of its service, and restart it with the same data directory."
          runbook: docs/operate/alerts.md#kvorummachinedown

      - alert: KvorumNodeDown
        expr: >-
          kvorum:up == 0
          unless on (machine) (count by (machine) (kvorum:up == 0) > 1 unless on (machine) kvorum:up == 1)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is unreachable"
          action: "Check the node's log, and restart it with the same data directory."
          runbook: docs/operate/alerts.md#kvorumnodedown

      - alert: KvorumTwoNodesDown
        # With three machines or more, the nodes of one machine share no partition.
        expr: >-
          count(kvorum:up == 0) > 1 and on ()
          (count(group by (machine) (kvorum:up == 0)) > 1 or count(group by (machine) (kvorum:up)) < 3)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} nodes are unreachable"
          action: "Reads of some keys may fail, even if writes succeed. Run kvorum status to see which tables are affected, and restart the nodes."
          runbook: docs/operate/alerts.md#kvorumtwonodesdown

      - alert: KvorumNoTargets
        # The alerts on the nodes' own metrics also work under another job name.
        expr: absent(up{job="kvorum"}) unless on () kvorum_node_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus knows of no kvorum node"
          action: "No other alert can fire. Check the node in the discovery URL of prometheus.yml, or name another node there."
          runbook: docs/operate/alerts.md#kvorumnotargets

      - alert: KvorumTooFewNodes
        expr: min(kvorum_members{state="staying"}) < max(kvorum_copies)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A region has only {{ $value }} nodes, which is fewer than the replication factor"
          action: "Add a node. Another failure could make tables unavailable."
          runbook: docs/operate/alerts.md#kvorumtoofewnodes

      - alert: KvorumReplicasShareMachine
        expr: max(kvorum_partitions_sharing_machine) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions have several replicas on one machine"
          action: "The loss of that machine would make tables unavailable. Run kvorum status, which says whether to add a machine or to run kvorum spread."
          runbook: docs/operate/alerts.md#kvorumreplicassharemachine

      - alert: KvorumTakesNoWrites
        expr: count by (machine, zone) ((kvorum_writable == 0) * on (instance) group_left (machine, zone) kvorum:up)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.machine }} is refusing writes"
          action: "Run kvorum status for the reason. Usually the disk is full or has failed, or the node's region was declared lost."
          runbook: docs/operate/alerts.md#kvorumtakesnowrites

      # The number of connections from each machine to each other one.
      - record: kvorum:machine_connections
        expr: >-
          sum by (machine, zone, peer_machine) (kvorum_peer_connected * on (instance, peer) group_left (peer_machine)
          label_replace(kvorum_peer_info, "peer_machine", "$1", "machine", "(.*)")
          * on (instance) group_left (machine, zone) kvorum:up)
          unless on (machine, peer_machine) label_replace(kvorum:up, "peer_machine", "$1", "machine", "(.*)")

      # The machines that reach no other machine, although at least two others are running.
      - record: kvorum:machine_cut_off
        expr: >-
          sum by (machine, zone) (kvorum:machine_connections) == 0
          and on () count(group by (machine) (kvorum:up == 1)) > 2

      - alert: KvorumMachineCutOff
        expr: kvorum:machine_cut_off
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.machine }} is cut off from all other machines"
          action: "Check its network and its firewall. Do not restart another machine meanwhile."
          runbook: docs/operate/alerts.md#kvorummachinecutoff

      - alert: KvorumPeersApart
        # A machine that is cut off, or has a node that is down, already has an alert.
        expr: >-
          count by (machine, zone, peer_machine) ((
          (kvorum_peer_connected == 0) * on (instance, peer) group_left (peer_machine)
          label_replace(kvorum_peer_info, "peer_machine", "$1", "machine", "(.*)")
          or on (instance, peer) label_replace(kvorum_peer_connected == 0, "peer_machine", "$1", "peer", "(.*)")
          ) * on (instance) group_left (machine, zone) kvorum:up)
          unless on (peer_machine) label_replace(kvorum:up == 0, "peer_machine", "$1", "machine", "(.*)")
          unless on (machine) kvorum:machine_cut_off
          unless on (peer_machine) label_replace(kvorum:machine_cut_off, "peer_machine", "$1", "machine", "(.*)")
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.machine }} is not connected to {{ $labels.peer_machine }}"
          action: "If both are running, check the network and the firewall between them."
          runbook: docs/operate/alerts.md#kvorumpeersapart

      - alert: KvorumAtomicTablesDegraded
        expr: kvorum_logs_behind > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is catching up or cannot reach a majority in {{ $value }} Raft groups"
          action: "Atomic and DynamoDB tables are unavailable or have less redundancy. Run kvorum status, and start any node that is down."
          runbook: docs/operate/alerts.md#kvorumatomictablesdegraded

      - alert: KvorumRegionBehind
        expr: max by (region) (kvorum_region_behind_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The replication lag of region {{ $labels.region }} is {{ $value | humanizeDuration }}"
          action: "A failover could lose the writes of that period. Check that all nodes are up and that the regions can reach each other. +Inf means that the lag is unknown."
          runbook: docs/operate/alerts.md#kvorumregionbehind

      - alert: KvorumRequestsFail
        expr: >-
          sum(rate(kvorum_requests_total{outcome=~"refused|unknown"}[5m]))
          / sum(rate(kvorum_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests are refused or have an unknown outcome"
          action: "Run kvorum status to find unreachable nodes and unavailable tables."
          runbook: docs/operate/alerts.md#kvorumrequestsfail

      - alert: KvorumDynamoDBErrors
        expr: >-
          sum(rate(kvorum_dynamodb_requests_total{outcome="server_error"}[5m]))
          / sum(rate(kvorum_dynamodb_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of DynamoDB requests fail with a server error"
          action: "Run kvorum status, and check that the primary region is reachable and has a majority of its nodes."
          runbook: docs/operate/alerts.md#kvorumdynamodberrors

      - alert: KvorumSlow
        expr: >-
          histogram_quantile(0.99,
          sum by (le, operation) (rate(kvorum_request_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The 99th percentile latency of {{ $labels.operation }} requests is {{ $value | humanizeDuration }}"
          action: "Compare the event loop lag and the disk latency of the nodes. One slow node can delay requests for all keys that it stores."
          runbook: docs/operate/alerts.md#kvorumslow

      - alert: KvorumLoopBusy
        expr: >-
          histogram_quantile(0.99, sum by (le, instance) (rate(kvorum_loop_lag_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Requests wait up to {{ $value | humanizeDuration }} in the event loop of {{ $labels.instance }}"
          action: "The node needs more CPU time than it gets. Look for a hot key with kvorum top, move other work off its machine, or add nodes."
          runbook: docs/operate/alerts.md#kvorumloopbusy

      - alert: KvorumOverloaded
        expr: rate(kvorum_overloads_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is refusing requests because it is overloaded"
          action: "Clients retry only some of these requests. Look for a slow disk, a slow peer or a hot key (kvorum top), and reduce the load or add nodes."
          runbook: docs/operate/alerts.md#kvorumoverloaded

      - alert: KvorumSharedLimitReached
        expr: kvorum_largest_tenant_ratio > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has reached its limit of {{ $labels.resource }}, and {{ $labels.tenant }} holds the most"
          action: "Check whether that application closes its clients and feeds. Smaller users are still served."
          runbook: docs/operate/alerts.md#kvorumsharedlimitreached

      - alert: KvorumDiskFillsUp
        expr: >-
          min by (machine, zone) ((
          predict_linear(kvorum_disk_available_bytes[6h], 24 * 3600) < 0
          or kvorum_disk_available_bytes < 2 * 1024 * 1024 * 1024
          or predict_linear(kvorum_disk_available_bytes[6h], 24 * 3600) < predict_linear(kvorum_disk_reserve_bytes[6h], 24 * 3600)
          or kvorum_disk_free_bytes < 1024 * 1024 * 1024
          ) * on (instance) group_left (machine, zone) kvorum:up)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.machine }} will be full within a day or is nearly full"
          action: "Add disk space or nodes, or drop unused tables. A node with a full disk refuses writes."
          runbook: docs/operate/alerts.md#kvorumdiskfillsup

      - alert: KvorumMoveLacksSpace
        expr: kvorum_partitions_paused > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no disk space for {{ $value }} incoming partitions"
          action: "Start any dead node, add a node to this node's zone, enlarge its disk or delete data."
          runbook: docs/operate/alerts.md#kvorummovelacksspace

      - alert: KvorumBackupOld
        expr: time() - max(kvorum_backup_due_seconds > 0) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The next complete backup is overdue by {{ $value | humanizeDuration }}"
          action: "Check that the backup service is running, and read its log."
          runbook: docs/operate/alerts.md#kvorumbackupold

      - alert: KvorumRestorableTimeOld
        expr: time() - max(kvorum_backup_latest_restorable_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The continuous backup cannot restore the writes of the last five minutes or more"
          action: "Check that the backup service is running. kvorum backup list shows the gap and its cause."
          runbook: docs/operate/alerts.md#kvorumrestorabletimeold

      - alert: KvorumBackupIncomplete
        expr: max(kvorum_backup_incomplete_ended_seconds) > max(kvorum_backup_ended_seconds)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The last backup is incomplete and may lack acknowledged writes"
          action: "kvorum status names the regions that the backup could not read. Make a new backup when they are reachable."
          runbook: docs/operate/alerts.md#kvorumbackupincomplete

      - alert: KvorumBackupMissing
        expr: max(kvorum_backup_ended_seconds) == 0
        for: 24h
        labels: {severity: warning}
        annotations:
          summary: "This cluster has never had a complete backup"
          action: "Start the backup service. If the cluster needs no backups, remove this rule."
          runbook: docs/operate/alerts.md#kvorumbackupmissing

      - alert: KvorumDiskHung
        expr: max by (machine, zone) ((kvorum_sync_hung_seconds > 0) * on (instance) group_left (machine, zone) kvorum:up)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.machine }} has finished no sync for {{ $value | humanizeDuration }}"
          action: "Check the disk or volume. Do not restart other nodes until it works or the node has been replaced."
          runbook: docs/operate/alerts.md#kvorumdiskhung

      - alert: KvorumClockOff
        expr: max by (machine, zone) ((abs(kvorum_clock_offset_seconds) > 1) * on (instance) group_left (machine, zone) kvorum:up)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.machine }} differs from those of the other nodes by {{ $value | humanizeDuration }}"
          action: "Fix time synchronization on that machine. Beyond max_clock_skew_ms, the node refuses to coordinate writes that depend on the clock."
          runbook: docs/operate/alerts.md#kvorumclockoff

      - alert: KvorumCertificateExpires
        expr: >-
          min by (machine, zone) (((kvorum_certificate_ends_seconds > 0) - time() < 14 * 24 * 3600)
          * on (instance) group_left (machine, zone) kvorum:up)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.machine }} expires in {{ $value | humanizeDuration }}"
          action: "Issue a new certificate and replace the node's file. The node loads it without a restart."
          runbook: docs/operate/alerts.md#kvorumcertificateexpires

      - alert: KvorumCopiesMissing
        expr: sum(kvorum_copies_missing) > 0 and sum(kvorum_copies_missing) >= sum(kvorum_copies_missing offset 1h)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partition replicas are incomplete, and that number has not fallen for an hour"
          action: "Run kvorum status to see which node is catching up, and start any node that is down."
          runbook: docs/operate/alerts.md#kvorumcopiesmissing

      - alert: KvorumKeepsCopies
        expr: kvorum_partitions_kept > 0
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has kept {{ $value }} partitions that it no longer owns for a day"
          action: "Rebalancing is waiting for an owner that is unreachable. Run kvorum status, and start or replace that node."
          runbook: docs/operate/alerts.md#kvorumkeepscopies

      - alert: KvorumScalingHeld
        expr: max without (instance, pod) (kvorum_load_ratio_held) == 1
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "The load ratio has been held at 1 for 6 hours, so an autoscaler would not add nodes"
          action: "Run kvorum status, and read the reason in the line that begins with load."
          runbook: docs/operate/alerts.md#kvorumscalingheld

      - alert: KvorumDamagedFiles
        expr: kvorum_damage_found_timestamp_seconds > 0 and time() - kvorum_damage_found_timestamp_seconds < 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found that its files were damaged"
          action: "The node refills itself from the other replicas if it can. Check its disk."
          runbook: docs/operate/alerts.md#kvorumdamagedfiles

      - alert: KvorumDamageUnrepaired
        expr: kvorum_unrepaired_nodes > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows of a node with damaged files that cannot refill itself"
          action: "Run kvorum status, and start the nodes that are down."
          runbook: docs/operate/alerts.md#kvorumdamageunrepaired

      - alert: KvorumDamagedRecords
        expr: increase(kvorum_quarantined_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found corrupt records"
          action: "The records are repaired from other replicas automatically. Check the node's disk and memory."
          runbook: docs/operate/alerts.md#kvorumdamagedrecords

      - alert: KvorumDeadLetters
        expr: max by (table, consumer) (kvorum_consumer_dead_letters) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumer }} has failed to handle {{ $value }} changes of {{ $labels.table }}"
          action: "Read the errors with kvorum dead-letters list, fix their cause, and retry the changes."
          runbook: docs/operate/alerts.md#kvorumdeadletters

      - alert: KvorumConsumerMissesChanges
        expr: max by (table, consumer) (kvorum_consumer_lag_seconds) > scalar(min(kvorum_change_retention_seconds)) / 2
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.consumer }} is about to miss changes of {{ $labels.table }}, or has missed some"
          action: "Start or repair the consumer. If you no longer need it, run kvorum consumer drop."
          runbook: docs/operate/alerts.md#kvorumconsumermisseschanges

      # Only NaN differs from itself.
      - alert: KvorumConsumerLagUnknown
        expr: group by (table, consumer) (kvorum_consumer_lag_seconds != kvorum_consumer_lag_seconds)
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "The lag of {{ $labels.consumer }} on {{ $labels.table }} has been unknown for 6 hours"
          action: "Check that the consumer is running, because it may miss changes."
          runbook: docs/operate/alerts.md#kvorumconsumerlagunknown

      - alert: KvorumInternalErrors
        expr: >-
          increase(kvorum_internal_errors_total[1h]) > 0
          or (kvorum_internal_errors_total > 0 unless kvorum_internal_errors_total offset 1h)
        labels: {severity: warning}
        annotations:
          summary: "A request or background task on {{ $labels.instance }} has run into a bug"
          action: "The node keeps serving. Find the event internal_error in its log, and report it with its traceback."
          runbook: docs/operate/alerts.md#kvoruminternalerrors

      - alert: KvorumRestartsOften
        expr: changes(kvorum_store_starts[1h]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in the last hour"
          action: "Read the end of the node's log before each restart, and check for out-of-memory kills."
          runbook: docs/operate/alerts.md#kvorumrestartsoften
