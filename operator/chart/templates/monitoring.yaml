{{- $name := .Release.Name }}
{{- if .Values.monitoring.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  # This becomes the name of the job, in which the alerts expect "millpond".
  name: millpond-{{ $name }}
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  selector:
    matchLabels: {millpond.io/cluster: {{ $name }}}
  podMetricsEndpoints:
    - port: http
      {{- if dig "tls" "enabled" true .Values.cluster }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}.{{ .Release.Namespace }}.svc
        ca: {configMap: {name: {{ $name }}-ca, key: ca.crt}}
        cert: {secret: {name: {{ $name }}-metrics, key: tls.crt}}
        keySecret: {name: {{ $name }}-metrics, key: tls.key}
      {{- end }}
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: millpond-{{ $name }}
  labels: {{ toJson .Values.monitoring.labels }}
# The file is a link to the alerts in docs/operations.
spec: {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
