{{- $name := printf "%s-operator" .Release.Name }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
spec:
  replicas: {{ .Values.operator.replicas }}
  # An operator that fails at its start does not replace the one that works.
  minReadySeconds: 5
  selector:
    matchLabels: &labels
      app.kubernetes.io/name: millpond-operator
      app.kubernetes.io/instance: {{ .Release.Name }}
  template:
    metadata:
      labels: *labels
    spec:
      serviceAccountName: {{ $name }}
      imagePullSecrets: {{ toJson .Values.operator.imagePullSecrets }}
      # The operator ends its round, of 40 seconds at most, and then releases its Lease.
      terminationGracePeriodSeconds: 60
      containers:
        - name: operator
          image: {{ .Values.operator.image | default .Values.image | quote }}
          command: [millpond-operator]
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            {{- range $name, $value := .Values.operator.env }}
            - {name: {{ $name }}, value: {{ quote $value }}}
            {{- end }}
          resources: {{ toJson .Values.operator.resources }}
          securityContext: {{- include "millpond.restricted" . | nindent 12 }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {medium: Memory}}
