# Alert rules for Prometheus. They expect all nodes in the job `mill`.
groups:
  - name: mill
    rules:
      - alert: MillProblem
        # The maximum drops the instance, so the alert lasts when another node becomes the leader.
        expr: max by (job, kind, subject, severity) (max_over_time(mill_problem[1m]))
        for: 2m
        annotations:
          summary: "{{ $labels.subject }}: {{ $labels.kind }}"
          description: "`mill console` shows the cause and what to do."
      - alert: MillNodeUnreachable
        expr: up{job="mill"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} doesn't answer Prometheus"
          description: "See `mill nodes`, and `systemctl status mill` on the node."
      - alert: MillNoLeader
        expr: sum by (job) (mill_raft_is_leader) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The cluster has no leader
          description: "Containers go on, and nothing can be changed or replaced. Start the nodes that are down."
      - alert: MillRequestsFail
        expr: >
          sum by (job, project, service) (rate(mill_ingress_requests_total{code="5xx"}[5m]))
          / sum by (job, project, service) (rate(mill_ingress_requests_total[5m])) > 0.05
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.project }}/{{ $labels.service }} fails {{ $value | humanizePercentage }} of its requests"
          description: "See `mill logs {{ $labels.project }}/{{ $labels.service }}`."
      - alert: MillOutOfMemory
        expr: sum by (job, project, service) (increase(mill_alloc_oom_kills_total[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "The kernel kills processes of {{ $labels.project }}/{{ $labels.service }} for want of memory"
          description: "`mill why {{ $labels.project }}/{{ $labels.service }}` says whose limit was reached."
      - alert: MillSlowDisk
        expr: histogram_quantile(0.99, rate(mill_raft_disk_write_duration_seconds_bucket[10m])) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} takes {{ $value | humanizeDuration }} to write its log"
          description: "Deploys and failovers wait for this disk. `mill top --sort disk` shows what else uses it."
      - alert: MillActorsCrash
        expr: increase(mill_actor_restarts_total[15m]) > 20
        labels: { severity: warning }
        annotations:
          summary: "Actors of the {{ $labels.process }} on {{ $labels.instance }} keep crashing"
          description: "`mill actors` on the node shows the last error of each."
