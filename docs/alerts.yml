# Prometheus alerting rules. Add this file to `rule_files`, and use one job per cluster.
groups:
  - name: gossipchat
    rules:
      - alert: GossipchatMemberDead
        expr: gossipchat_cluster_members{status="dead"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} considers {{ $value }} members dead"
          description: "Run `gossipchat status` to list them, and `gossipchat cluster forget` to remove one that will not return."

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

      - alert: GossipchatDeliveryStopped
        expr: gossipchat_delivery_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} sees live members, but its messages are not getting through"
          description: "Run `gossipchat status` for the likely cause, such as a firewall that drops TCP or a wrong MTU."

      # Whatever cuts a node off may also keep Prometheus from scraping it, so its neighbors report it too.
      - alert: GossipchatLinksFailing
        expr: gossipchat_links_failing > 0 and gossipchat_delivery_up == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot exchange messages directly with {{ $value }} live members"
          description: "Run `gossipchat status` for their names and the likely cause."

      # This uses the median because a single scrape can catch entries that are in transit or being retried.
      - alert: GossipchatEntriesMissing
        expr: quantile_over_time(0.5, gossipchat_entries_missing[3m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is missing {{ $value }} log entries that other nodes have"
          description: "The node cannot keep up with replication or cannot store the entries. Run `gossipchat status` for details."

      - alert: GossipchatStoreFailing
        expr: gossipchat_store_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write to its disk"
          description: "The node is rejecting new messages. It recovers automatically once disk space is available."

      - alert: GossipchatRefusingMessages
        expr: gossipchat_refusing_messages == 1 and gossipchat_store_up == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is refusing some messages"
          description: "Run `gossipchat status` to see whose messages are refused, and which limit to raise."

      - alert: GossipchatFlooded
        expr: rate(gossipchat_dropped_total{reason="undecodable"}[3m]) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is receiving {{ $value | humanize }} undecodable packets per second"
          description: "Run `gossipchat status` to see which hosts are sending them."
