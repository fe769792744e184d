{{- if .Values.seccomp.profile }}
{{- $file := printf "/seccomp/%s" (include "millpond.profile" .) }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Release.Name }}-seccomp
spec:
  selector:
    matchLabels: &labels
      app.kubernetes.io/name: millpond-seccomp
      app.kubernetes.io/instance: {{ .Release.Name }}
  template:
    metadata:
      labels: *labels
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 1
      imagePullSecrets: {{ toJson .Values.operator.imagePullSecrets }}
      nodeSelector: {{ dig "pod" "nodeSelector" dict .Values.cluster | toJson }}
      tolerations: {{ dig "pod" "tolerations" list .Values.cluster | toJson }}
      containers:
        - name: install
          image: {{ .Values.operator.image | default .Values.image | quote }}
          command:
            - /bin/sh
            - -ec
            - |
              printf %s "$PROFILE" > {{ $file }}.new
              mv {{ $file }}.new {{ $file }}
              exec sleep 2000000000
          env:
            - {name: PROFILE, value: {{ quote .Values.seccomp.profile }}}
          securityContext:
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: seccomp, mountPath: /seccomp}
      volumes:
        - name: seccomp
          hostPath: {path: {{ .Values.seccomp.kubeletDir }}/seccomp, type: DirectoryOrCreate}
{{- end }}
