# Alert rules for one kvorum cluster, scraped as the job "kvorum" (see prometheus.yml). The manual's
# list of alerts is generated from the annotations `description` and `action`, by `python -m scripts.reference`.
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
          description: "Prometheus cannot scrape any node of a machine that has several."
          action: "Check the machine and the log of its service, and proceed as for KvorumNodeDown."
          runbook: docs/reference/alerts.md#kvorummachinedown

      - alert: KvorumNodeDown
        expr: >-
          kvorum:up == 0
          unless on (machine) (count by (machine) (kvorum:up == 0) > 1 unless on (machine) kvorum:up == 1)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is unreachable"
          description: "Prometheus cannot scrape a node."
          action: >-
            If `kvorum status` shows the node as `up`, check the scrape. If you have removed the node, Prometheus
            cannot reach its discovery URL, or has a static list of targets. Otherwise read the node's log, and
            restart it with the same data directory. See docs/operate/failures.md#a-node-is-down.
          runbook: docs/reference/alerts.md#kvorumnodedown

      - alert: KvorumTwoNodesDown
        # With three machines or more, the nodes of one machine share no partition.
        expr: >-
          count(kvorum:up == 0) > 1 and on ()
          (count(group by (machine) (kvorum:up == 0)) > 1 or count(group by (machine) (kvorum:up)) < 3)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} nodes are unreachable"
          description: >-
            At least two nodes are unreachable, on different machines or in a cluster of fewer than three machines.
            Reads of some keys may fail, even if writes succeed.
          action: >-
            Look for a common cause, such as a zone, a switch or a deployment, and stop any rolling restart. Start
            the nodes. Do not remove a node that can still start, because it may have the only replicas of recent
            writes.
          runbook: docs/reference/alerts.md#kvorumtwonodesdown

      - alert: KvorumNoTargets
        # The alerts on the nodes' own metrics also work under another job name.
        expr: absent(up{job="kvorum"}) unless on () kvorum_node_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus knows of no kvorum node"
          description: >-
            Prometheus has no node to scrape, so no other alert can fire. Usually it has restarted while the node in
            its discovery URL was down.
          action: "Start that node, or put another into the URL. See docs/operate/monitor.md#discovery."
          runbook: docs/reference/alerts.md#kvorumnotargets

      - alert: KvorumTooFewNodes
        expr: min(kvorum_members{state="staying"}) < max(kvorum_copies)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A region has only {{ $value }} nodes, which is fewer than the replication factor"
          description: >-
            A region has fewer nodes than the replication factor, not counting nodes that are being removed. This is
            expected while you remove a whole region.
          action: >-
            Add a node, and do not restart other nodes until it has joined. See docs/operate/cluster.md#add-a-node.
          runbook: docs/reference/alerts.md#kvorumtoofewnodes

      - alert: KvorumReplicasShareMachine
        expr: max(kvorum_partitions_sharing_machine) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions have several replicas on one machine"
          description: >-
            Some partitions have several replicas on one machine, so the loss of that machine would make tables
            unavailable.
          action: >-
            If a region has fewer machines than the replication factor, for example after a force-removal, add a
            machine. Otherwise run `kvorum spread`.
          runbook: docs/reference/alerts.md#kvorumreplicassharemachine

      - alert: KvorumTakesNoWrites
        expr: count by (machine, zone) ((kvorum_writable == 0) * on (instance) group_left (machine, zone) kvorum:up)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.machine }} is refusing writes"
          description: >-
            A node is refusing writes. Usually its disk is full or has failed, or its region was declared lost.
          action: "Run `kvorum status` for the reason. See docs/operate/failures.md#disks."
          runbook: docs/reference/alerts.md#kvorumtakesnowrites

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
          description: >-
            A machine has no connection to any other, although Prometheus reaches it and at least two others. The
            other machines keep serving.
          action: "Do not restart any of them. Check the machine that is cut off as for KvorumPeersApart."
          runbook: docs/reference/alerts.md#kvorummachinecutoff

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
          description: >-
            A node has no connection to another node, although Prometheus does not see that node as down.
          action: >-
            Check that each can reach the other's native port at the address that `kvorum status` shows. Search both
            logs for `connect_refused` and `handshake_refused`, which give the reason.
          runbook: docs/reference/alerts.md#kvorumpeersapart

      - alert: KvorumAtomicTablesDegraded
        expr: kvorum_logs_behind > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is catching up or cannot reach a majority in {{ $value }} Raft groups"
          description: >-
            A node cannot vote or reach a majority in some Raft groups, so atomic and DynamoDB tables are
            unavailable there, or would be after another failure. The alert also fires while an owner must copy
            stored changes from other nodes.
          action: >-
            Start any node that is down. If all are up, `kvorum_logs_behind` should be falling, which can take long
            after you replace a large node or change the primary region. Do not restart other nodes until it is 0.
          runbook: docs/reference/alerts.md#kvorumatomictablesdegraded

      - alert: KvorumRegionBehind
        expr: max by (region) (kvorum_region_behind_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The replication lag of region {{ $labels.region }} is {{ $value | humanizeDuration }}"
          description: >-
            The replication lag of a region is above 5 minutes, so a failover could lose the writes of that period.
            +Inf means that the lag is unknown, which is expected while a new region is being filled.
          action: >-
            Start any node that is down in either region, and check the network between the regions. If the region
            is permanently lost, remove it.
          runbook: docs/reference/alerts.md#kvorumregionbehind

      - alert: KvorumRequestsFail
        expr: >-
          sum(rate(kvorum_requests_total{outcome=~"refused|unknown"}[5m]))
          / sum(rate(kvorum_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests are refused or have an unknown outcome"
          description: "More than 1% of requests are refused or have an unknown outcome."
          action: >-
            First repair any node that `kvorum status` reports as down or refusing writes. Otherwise group
            `kvorum_requests_total` by `instance`, `table`, `operation` and `outcome`, and read the application's
            error messages. If one table is affected, check whether its `r` or `w` requires all replicas.
          runbook: docs/reference/alerts.md#kvorumrequestsfail

      - alert: KvorumDynamoDBErrors
        expr: >-
          sum(rate(kvorum_dynamodb_requests_total{outcome="server_error"}[5m]))
          / sum(rate(kvorum_dynamodb_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of DynamoDB requests fail with a server error"
          description: "More than 1% of DynamoDB calls fail with a 5xx status."
          action: >-
            Run `kvorum status` in the region that reports the errors, and look for a line that begins with
            `Outage`. Start the nodes that are down, repair the network to the primary region, or fail over. Without
            an outage, group `kvorum_dynamodb_requests_total` by `operation` and `error`, and check for overload.
          runbook: docs/reference/alerts.md#kvorumdynamodberrors

      - alert: KvorumSlow
        expr: >-
          histogram_quantile(0.99,
          sum by (le, operation) (rate(kvorum_request_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The 99th percentile latency of {{ $labels.operation }} requests is {{ $value | humanizeDuration }}"
          description: "The 99th percentile latency of an operation is above 0.5 seconds."
          action: >-
            See whether `kvorum status` names a slow node, or compare `kvorum_peer_latency_seconds` by `peer`. Check
            that node's disk latency and CPU, and the `cause` of any `stalled` events in its log. `kvorum trace`
            shows which step of a request is slow.
          runbook: docs/reference/alerts.md#kvorumslow

      - alert: KvorumLoopBusy
        expr: >-
          histogram_quantile(0.99, sum by (le, instance) (rate(kvorum_loop_lag_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Requests wait up to {{ $value | humanizeDuration }} in the event loop of {{ $labels.instance }}"
          description: "The 99th percentile of a node's event loop lag is above 0.1 seconds."
          action: >-
            If the node uses less than a full core, look for other processes, CPU limits or swapping. If `kvorum
            status` lists it as `not compiled`, run `kvorum compile`. If only some nodes are busy, look for a hot
            key with `kvorum top`, or for an uneven load balancer. If all are, add nodes.
          runbook: docs/reference/alerts.md#kvorumloopbusy

      - alert: KvorumOverloaded
        expr: rate(kvorum_overloads_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is refusing requests because it is overloaded"
          description: >-
            A node is refusing requests or connections, because it is overloaded or has reached a limit, which the
            client's error names.
          action: >-
            Compare `kvorum_requests_in_flight`, `kvorum_client_connections` and `kvorum_overlay_bytes` with the
            settings `requests_in_flight_max`, `clients_max` and `overlay_bytes_max`. A full write buffer means that
            the disk cannot keep up, and many requests in flight point to a slow peer or too much load. Rule out a
            hot key with `kvorum top`, and then reduce the load or add nodes. Raise a limit only if the node has
            spare memory and CPU.
          runbook: docs/reference/alerts.md#kvorumoverloaded

      - alert: KvorumSharedLimitReached
        expr: kvorum_largest_tenant_ratio > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has reached its limit of {{ $labels.resource }}, and {{ $labels.tenant }} holds the most"
          description: "A node has reached a limit that its clients share. Smaller users are still served."
          action: >-
            Check whether the application that the alert names closes its clients and feeds, and restart it to
            release them.
          runbook: docs/reference/alerts.md#kvorumsharedlimitreached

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
          description: >-
            A node's disk has less than 2 GiB available, its file system has less than 1 GiB free, or the trend of
            the last 6 hours predicts that it will be full within a day.
          action: >-
            Start any node or region that is down, because hints and tombstones accumulate until it returns. Add
            disk space or nodes, or drop unused tables. See docs/operate/monitor.md#disk-space.
          runbook: docs/reference/alerts.md#kvorumdiskfillsup

      - alert: KvorumMoveLacksSpace
        expr: kvorum_partitions_paused > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no disk space for {{ $value }} incoming partitions"
          description: >-
            A node has no room for incoming partitions. If they replace a dead node, they lack a replica.
          action: "Start any dead node, add a node to this node's zone, enlarge its disk or delete data."
          runbook: docs/reference/alerts.md#kvorummovelacksspace

      - alert: KvorumBackupOld
        expr: time() - max(kvorum_backup_due_seconds > 0) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The next complete backup is overdue by {{ $value | humanizeDuration }}"
          description: >-
            The last complete backup is older than twice the interval of `--every`, or than 8 days for a one-time
            backup. For a continuous backup, the limit is twice the longest time between bases.
          action: >-
            Check that the backup service is running, and read its log. Common causes are a full disk, an
            unreachable bucket, outdated node addresses and revoked credentials.
          runbook: docs/reference/alerts.md#kvorumbackupold

      - alert: KvorumRestorableTimeOld
        expr: time() - max(kvorum_backup_latest_restorable_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The continuous backup cannot restore the writes of the last five minutes or more"
          description: >-
            The latest restorable time of the continuous backup is more than five minutes old, or there is none yet.
            A restore would lose all writes since that time.
          action: >-
            Check that the backup service is running, and read its log. `kvorum backup list` shows the gap and its
            cause. If you have stopped the service for good, the alert clears after two days.
          runbook: docs/reference/alerts.md#kvorumrestorabletimeold

      - alert: KvorumBackupIncomplete
        expr: max(kvorum_backup_incomplete_ended_seconds) > max(kvorum_backup_ended_seconds)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The last backup is incomplete and may lack acknowledged writes"
          description: "The last backup may lack acknowledged writes."
          action: >-
            `kvorum status` names the regions that the backup could not read. Make a new backup when all nodes are
            up. See docs/operate/backup.md#incomplete-backups.
          runbook: docs/reference/alerts.md#kvorumbackupincomplete

      - alert: KvorumBackupMissing
        expr: max(kvorum_backup_ended_seconds) == 0
        for: 24h
        labels: {severity: warning}
        annotations:
          summary: "This cluster has never had a complete backup"
          description: "The cluster has never had a complete backup."
          action: >-
            Start the backup service. If the cluster needs no backups, remove this rule. See
            docs/operate/backup.md#schedule-backups.
          runbook: docs/reference/alerts.md#kvorumbackupmissing

      - alert: KvorumDiskHung
        expr: max by (machine, zone) ((kvorum_sync_hung_seconds > 0) * on (instance) group_left (machine, zone) kvorum:up)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.machine }} has finished no sync for {{ $value | humanizeDuration }}"
          description: "A node's disk finishes no sync."
          action: >-
            Check the disk or volume. The node resumes by itself if the disk does. Do not restart other nodes until
            then, or until you have replaced the disk.
          runbook: docs/reference/alerts.md#kvorumdiskhung

      - alert: KvorumClockOff
        expr: max by (machine, zone) ((abs(kvorum_clock_offset_seconds) > 1) * on (instance) group_left (machine, zone) kvorum:up)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.machine }} differs from those of the other nodes by {{ $value | humanizeDuration }}"
          description: >-
            A node's clock differs from those of the other nodes by more than 1 second. Beyond `max_clock_skew_ms`,
            the node refuses to coordinate writes that depend on the clock.
          action: "Fix time synchronization on that machine."
          runbook: docs/reference/alerts.md#kvorumclockoff

      - alert: KvorumCertificateExpires
        expr: >-
          min by (machine, zone) (((kvorum_certificate_ends_seconds > 0) - time() < 14 * 24 * 3600)
          * on (instance) group_left (machine, zone) kvorum:up)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.machine }} expires in {{ $value | humanizeDuration }}"
          description: >-
            A node's certificate expires in less than 14 days. After that, other nodes and clients refuse new
            connections to it.
          action: >-
            If the node has its own file, run `kvorum secure node` again or renew the certificate at your own CA,
            and replace the file. The node loads it without a restart. On Kubernetes, restart the pod instead. A
            node that has `cluster.pem` renews its certificate every day, so search its log for
            `certificate_not_renewed`.
          runbook: docs/reference/alerts.md#kvorumcertificateexpires

      - alert: KvorumCopiesMissing
        expr: sum(kvorum_copies_missing) > 0 and sum(kvorum_copies_missing) >= sum(kvorum_copies_missing offset 1h)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partition replicas are incomplete, and that number has not fallen for an hour"
          description: >-
            Some partition replicas are incomplete, and their number is no lower than an hour ago. Catch-up or
            rebalancing has stalled, or has only just begun.
          action: >-
            Find the receiving node in `kvorum status`. Check that it has free disk space, and that all other owners
            are up. See docs/operate/monitor.md#transfers.
          runbook: docs/reference/alerts.md#kvorumcopiesmissing

      - alert: KvorumKeepsCopies
        expr: kvorum_partitions_kept > 0
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has kept {{ $value }} partitions that it no longer owns for a day"
          description: >-
            A node keeps partitions that it no longer owns, probably because one of their new owners is down.
          action: >-
            Start or replace that owner. Do not wipe the node that keeps the partitions, because it may have writes
            that the new owners lack.
          runbook: docs/reference/alerts.md#kvorumkeepscopies

      - alert: KvorumScalingHeld
        expr: max without (instance, pod) (kvorum_load_ratio_held) == 1
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "The load ratio has been held at 1 for 6 hours, so an autoscaler would not add nodes"
          description: "The load ratio is held at 1, so an autoscaler cannot follow the load."
          action: >-
            The line `load` of `kvorum status` gives the reason. Rebalancing that makes progress needs no action.
          runbook: docs/reference/alerts.md#kvorumscalingheld

      - alert: KvorumDamagedFiles
        expr: kvorum_damage_found_timestamp_seconds > 0 and time() - kvorum_damage_found_timestamp_seconds < 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found that its files were damaged"
          description: "A node has found damaged files in the last day."
          action: >-
            Check its disk, even if the node has refilled itself. See docs/operate/failures.md#damaged-files.
          runbook: docs/reference/alerts.md#kvorumdamagedfiles

      - alert: KvorumDamageUnrepaired
        expr: kvorum_unrepaired_nodes > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows of a node with damaged files that cannot refill itself"
          description: "A node with damaged files cannot refill itself."
          action: "Start the nodes that are down. See docs/operate/failures.md#if-a-refill-is-not-possible."
          runbook: docs/reference/alerts.md#kvorumdamageunrepaired

      - alert: KvorumDamagedRecords
        expr: increase(kvorum_quarantined_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found corrupt records"
          description: >-
            In the last hour, a node has found records with an invalid checksum. They are repaired from the other
            replicas automatically.
          action: "Check the machine's kernel log, disk and memory. If the alert returns, replace the node."
          runbook: docs/reference/alerts.md#kvorumdamagedrecords

      - alert: KvorumDeadLetters
        expr: max by (table, consumer) (kvorum_consumer_dead_letters) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumer }} has failed to handle {{ $value }} changes of {{ $labels.table }}"
          description: "A trigger has given up on some changes."
          action: >-
            Read the errors with `kvorum dead-letters list`, fix their cause, and retry or discard the changes.
          runbook: docs/reference/alerts.md#kvorumdeadletters

      - alert: KvorumConsumerMissesChanges
        expr: max by (table, consumer) (kvorum_consumer_lag_seconds) > scalar(min(kvorum_change_retention_seconds)) / 2
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.consumer }} is about to miss changes of {{ $labels.table }}, or has missed some"
          description: "A consumer's oldest unhandled change has used up half of its retention."
          action: >-
            Start or repair the consumer, or run `kvorum consumer drop`. If the status says that it has lost
            changes, reset its position. See docs/changes.md#after-a-loss-of-data.
          runbook: docs/reference/alerts.md#kvorumconsumermisseschanges

      # Only NaN differs from itself.
      - alert: KvorumConsumerLagUnknown
        expr: group by (table, consumer) (kvorum_consumer_lag_seconds != kvorum_consumer_lag_seconds)
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "The lag of {{ $labels.consumer }} on {{ $labels.table }} has been unknown for 6 hours"
          description: "A consumer's lag cannot be measured, probably because the consumer has stopped."
          action: "Check that the consumer is running, because it may miss changes."
          runbook: docs/reference/alerts.md#kvorumconsumerlagunknown

      - alert: KvorumInternalErrors
        expr: >-
          increase(kvorum_internal_errors_total[1h]) > 0
          or (kvorum_internal_errors_total > 0 unless kvorum_internal_errors_total offset 1h)
        labels: {severity: warning}
        annotations:
          summary: "A request or background task on {{ $labels.instance }} has run into a bug"
          description: >-
            In the last hour, a request or a background task has failed because of a bug in kvorum. The node needs
            no restart.
          action: >-
            If the event `internal_error` names a backup or a consumer, check that it has succeeded since. Please
            report the bug with the event `traceback`.
          runbook: docs/reference/alerts.md#kvoruminternalerrors

      - alert: KvorumRestartsOften
        expr: changes(kvorum_store_starts[1h]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in the last hour"
          description: "A node has restarted more than three times in an hour."
          action: >-
            Read its log before each restart, and check for out-of-memory kills and failed liveness probes. If the
            log has `broken_invariant` or `uncaught`, report a bug.
          runbook: docs/reference/alerts.md#kvorumrestartsoften
