route:
  receiver: gossipchat
  group_by: [alertname]
  group_wait: 10s
  group_interval: 1m

receivers:
  - name: gossipchat
    slack_configs:
      - api_url: http://127.0.0.1:8080/hooks/SECRET
        send_resolved: true
        # The mention notifies everyone in the room. Use @anna to notify one person.
        text: |-
          {{ if eq .Status "firing" }}<!here> {{ end }}
          {{- range $i, $alert := .Alerts }}{{ if lt $i 20 }}{{ .Annotations.summary }}
          {{ end }}{{ end }}
          {{- if gt (len .Alerts) 20 }}These are 20 of {{ len .Alerts }} alerts.{{ end }}
        fields:
          - title: Severity
            value: '{{ or .CommonLabels.severity "mixed" }}'
