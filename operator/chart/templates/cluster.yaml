{{- if .Values.createCluster }}
apiVersion: millpond.io/v1alpha1
kind: MillpondCluster
metadata:
  name: {{ .Release.Name }}
spec: {{- include "millpond.spec" . | nindent 2 }}
{{- end }}
