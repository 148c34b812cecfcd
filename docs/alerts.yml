# For `rule_files` of Prometheus. One job is taken to be one cluster.
groups:
  - name: gossipchat
    rules:
      - alert: GossipchatMemberDead
        expr: gossipchat_cluster_members{status="dead"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no contact with {{ $value }} of its members"
          description: "`gossipchat status` names them; `gossipchat forget` removes one for good."

      # Fewer, not "other than": Serf agents and programs are members that nobody scrapes.
      - alert: GossipchatClusterSplit
        expr: >
          sum without (status) (gossipchat_cluster_members{status=~"alive|suspect"})
          < on (job) group_left count by (job) (gossipchat_build_info)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} sees {{ $value }} alive, but more nodes run"
          description: "The network is cut, or a node has other seeds or another key."

      # The median: a scrape may see entries that are just on their way, or being tried again.
      - alert: GossipchatEntriesMissing
        expr: quantile_over_time(0.5, gossipchat_entries_missing[3m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lacks {{ $value }} entries that others have"
          description: "It can't keep up, or can't keep them: see `gossipchat status`."

      - alert: GossipchatStoreFailing
        expr: gossipchat_store_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} takes nothing"
          description: "What is said there is refused. It recovers once there is room."

      - alert: GossipchatFlooded
        expr: rate(gossipchat_dropped_total{reason="undecodable"}[3m]) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} gets {{ $value | humanize }} unreadable packets a second"
          description: "`gossipchat status` names the hosts that send them."
