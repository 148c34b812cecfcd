# Prometheus alerting rules. Add this file to `rule_files`, and use one job per cluster.
groups:
  - name: gossipchat
    rules:
      # These two follow the node's own list of warnings, so they also cover new kinds.
      - alert: GossipchatUnhealthy
        expr: gossipchat_warnings{severity="critical"} > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Messages or alerts are not getting through at {{ $labels.instance }}: {{ $labels.code }}"
          description: "Run `gossipchat status` there, and see docs/reference/warnings.md#{{ $labels.code }}."

      - alert: GossipchatNeedsAttention
        expr: gossipchat_warnings{severity="warning"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has the warning {{ $labels.code }}"
          description: "Run `gossipchat status` there, and see docs/reference/warnings.md#{{ $labels.code }}."

      # This uses < rather than != because some members, such as Serf agents, are not scraped.
      - alert: GossipchatClusterSplit
        expr: >
          sum without (status) (gossipchat_cluster_members{status=~"alive|suspect"})
          < on (job) group_left count by (job) (gossipchat_build_info)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} sees only {{ $value }} live members, but more nodes are running"
          description: "The network is partitioned, or a node has different seeds or a different cluster key."

      # This uses the median because a single scrape can catch entries that are in transit or being retried.
      - alert: GossipchatEntriesMissing
        expr: quantile_over_time(0.5, gossipchat_entries_missing[3m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is missing {{ $value }} log entries that other nodes have"
          description: "The node cannot keep up with replication or cannot store the entries. Run `gossipchat status` for details."

      - alert: GossipchatFlooded
        expr: rate(gossipchat_dropped_total{reason="undecodable"}[3m]) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is receiving {{ $value | humanize }} undecodable packets per second"
          description: "Run `gossipchat status` to see which hosts are sending them."
