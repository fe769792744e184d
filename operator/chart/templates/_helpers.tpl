{{/* The spec of the MillpondCluster, with what follows from the other values. */}}
{{- define "millpond.spec" -}}
{{- $derived := dict "image" .Values.image -}}
{{- if .Values.seccomp.profile -}}
{{- $_ := set $derived "pod" (dict "seccompProfile" (include "millpond.profile" .)) -}}
{{- end -}}
{{- mergeOverwrite $derived .Values.cluster | toYaml -}}
{{- end -}}

{{/* The file of the seccomp profile. Each release has its own. */}}
{{- define "millpond.profile" -}}
millpond.{{ .Release.Namespace }}.{{ .Release.Name }}.json
{{- end -}}

{{/* The security context of a container that needs no privileges. */}}
{{- define "millpond.restricted" -}}
runAsNonRoot: true
runAsUser: 7400
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
seccompProfile: {type: RuntimeDefault}
{{- end -}}
