# These alerts assume one Prometheus job per cluster, whose targets have the label service="paxos".
# See docs/operate/monitoring.md.
groups:
  - name: paxos
    rules:
      - alert: PaxosNoLeader
        expr: max by (job) (paxos_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader, so it accepts no writes"

      # Only the label from the scrape configuration identifies a node that has never answered.
      - alert: PaxosNodeDown
        expr: up{service="paxos"} == 0 or (up == 0 and on (job, instance) max_over_time(paxos_members[1d]) > 0)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "the node at {{ $labels.instance }} is not responding"

      # Service discovery drops the target of a deleted pod, and `up` with it.
      - alert: PaxosMemberUnreachable
        expr: max by (job, peer) (paxos_peer_connected) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "no node of {{ $labels.job }} is connected to member {{ $labels.peer }}"

      - alert: PaxosClusterMissing
        expr: max by (job) (max_over_time(paxos_members[1d])) unless on (job) up
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus no longer finds any node of {{ $labels.job }}"

      # A new cluster waits for all of its initial members, and has no other metrics until then.
      - alert: PaxosNodeStuckStarting
        expr: paxos_node_starting == 1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "the node at {{ $labels.instance }} is still starting: its log says what it is waiting for"

      - alert: PaxosNodeNotReady
        expr: paxos_node_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the node at {{ $labels.instance }} is not ready: see /readyz for the reason"

      - alert: PaxosDiverged
        expr: paxos_divergence == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.side }} diverged from {{ $labels.differs_from }}: {{ $labels.difference }}. Fix the code, and run `paxos repair` or `paxos acknowledge`"

      - alert: PaxosDiskHangs
        expr: paxos_disk_hangs == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "disk I/O is stalled on {{ $labels.instance }}"

      - alert: PaxosManyLeaders
        expr: max by (job) (increase(paxos_leader_changes_total[15m])) >= 4
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has changed leaders {{ $value | humanize }} times in 15 minutes"

      - alert: PaxosSlowDisk
        expr: histogram_quantile(0.99, rate(paxos_disk_sync_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "p99 disk sync latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}"

      - alert: PaxosSlowCommits
        expr: histogram_quantile(0.99, rate(paxos_commit_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "p99 commit latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}"

      - alert: PaxosSlowHeartbeats
        expr: histogram_quantile(0.99, rate(paxos_heartbeat_duration_seconds_bucket[5m])) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "p99 heartbeat latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}"

      - alert: PaxosOverloaded
        expr: rate(paxos_refused_calls_total{reason="overloaded"}[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is refusing calls because it cannot commit them in time"

      - alert: PaxosLongQueue
        expr: avg_over_time(paxos_queue_delay_seconds[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "calls wait {{ $value | humanizeDuration }} in the queue of {{ $labels.instance }}"

      # By default, the election timeout adapts to round trips of up to one second.
      - alert: PaxosLongRoundTrip
        expr: avg_over_time(paxos_peer_round_trip_seconds[5m]) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the round trip from {{ $labels.instance }} to {{ $labels.peer }} is {{ $value | humanizeDuration }}"

      - alert: PaxosDiskNearlyFull
        expr: paxos_disk_free_bytes / paxos_disk_size_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "only {{ $value | humanizePercentage }} of the disk space on {{ $labels.instance }} is free"

      - alert: PaxosObjectsNearlyFull
        expr: paxos_objects_bytes / (paxos_objects_limit_bytes > 0) >= 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the objects on {{ $labels.instance }} take {{ $value | humanizePercentage }} of their memory limit"

      - alert: PaxosMemoryNearlyFull
        expr: paxos_memory_used_bytes / (paxos_memory_limit_bytes > 0) >= 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory"

      - alert: PaxosLowHeadroom
        expr: paxos_headroom_low == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has little memory or disk space left for its state"

      # A `CommandError` is an answer, and has the reason "rejected".
      - alert: PaxosCallsFail
        expr: sum by (job, kind, name) (increase(paxos_call_failures_total{reason="error"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "the {{ $labels.kind }} {{ $labels.name }} of {{ $labels.job }} has failed {{ $value | humanize }} times in 15 minutes"

      - alert: PaxosFailedTimers
        expr: paxos_failed_timers > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} timers that failed through a bug"

      - alert: PaxosDroppedUses
        expr: increase(paxos_dropped_uses_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops fields, timers or jobs whose version is not active"

      - alert: PaxosCertificateEnds
        expr: paxos_certificate_end_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "a certificate of {{ $labels.instance }} expires within 14 days, or has expired"
