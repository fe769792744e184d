{{- if .Values.createCluster }}
{{- $spec := include "millpond.spec" . | fromYaml }}
# `helm test`: logs in as a client does, and checks the health of the cluster.
apiVersion: v1
kind: Pod
metadata:
  name: {{ .Release.Name }}-test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  imagePullSecrets: {{ dig "pod" "imagePullSecrets" list $spec | toJson }}
  containers:
    - name: health
      image: {{ quote $spec.image }}
      command: [millpond, cluster, health, --wait, 2m, --server, "{{ .Release.Name }}:7400"]
      securityContext: {{- include "millpond.restricted" . | nindent 8 }}
  {{- if dig "tls" "enabled" true $spec }}
      env:
        - {name: MILLPOND_TLS_CA, value: /ca/ca.crt}
        - {name: MILLPOND_USERNAME, value: root}
        - name: MILLPOND_PASSWORD
          valueFrom: {secretKeyRef: {name: {{ .Release.Name }}-superuser, key: password}}
      volumeMounts:
        - {name: ca, mountPath: /ca}
  volumes:
    - {name: ca, configMap: {name: {{ .Release.Name }}-ca}}
  {{- end }}
{{- end }}
