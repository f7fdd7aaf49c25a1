{{/* The prefix of all object names. */}}
{{- define "cairn.name" -}}
{{ contains "cairn" .Release.Name | ternary .Release.Name (printf "%s-cairn" .Release.Name) }}
{{- end }}

{{- define "cairn.version" -}}
{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* The next three take the root context and the name of a component. */}}
{{- define "cairn.selector" -}}
app.kubernetes.io/name: cairn
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "cairn.labels" -}}
{{ include "cairn.selector" . }}
app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
helm.sh/chart: {{ (first .).Chart.Name }}-{{ (first .).Chart.Version | replace "+" "_" }}
{{- end }}

{{- define "cairn.metadata" -}}
metadata:
  name: {{ include "cairn.name" (first .) }}-{{ last . }}
  namespace: {{ (first .).Release.Namespace | quote }}
  labels:
    {{- include "cairn.labels" . | nindent 4 }}
{{- end }}

{{/* The DNS suffix of the pods of a StatefulSet. Takes the root context and the component. */}}
{{- define "cairn.domain" -}}
{{ include "cairn.name" (first .) }}-{{ last . }}.{{ (first .).Release.Namespace }}.svc.{{ (first .).Values.cluster.domain }}
{{- end }}

{{/* The addresses of the masters, separated by commas. */}}
{{- define "cairn.masters" -}}
{{- if .Values.cluster.enabled }}
{{- range $index := until (int .Values.master.replicas) }}
{{- if $index }},{{ end }}{{ include "cairn.name" $ }}-master-{{ $index }}.{{ include "cairn.domain" (list $ "master") }}:7400
{{- end }}
{{- else }}
{{- join "," .Values.external.masters }}
{{- end }}
{{- end }}

{{/* The Secret with root's identity. Empty for an insecure external cluster. */}}
{{- define "cairn.identitySecret" -}}
{{ .Values.cluster.enabled | ternary (printf "%s-root" (include "cairn.name" .)) .Values.external.identitySecret }}
{{- end }}

{{/* Not empty if snapshots are enabled. */}}
{{- define "cairn.snapshots" -}}
{{- $wanted := toString .Values.snapshots.enabled }}
{{- $installed := .Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1" }}
{{- if or (eq $wanted "true") (and (eq $wanted "auto") $installed) }}true{{ end }}
{{- end }}

{{- define "cairn.image" -}}
image: {{ printf "%s:%s" .Values.image.repository (include "cairn.version" .) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{/* The placement of a pod. Takes the root context and the component's values. */}}
{{- define "cairn.scheduling" -}}
{{- $own := last . -}}
enableServiceLinks: false
nodeSelector:
  {{- merge (dict "kubernetes.io/os" "linux") ($own.nodeSelector | default dict) | toYaml | nindent 2 }}
{{- with $own.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $own.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with (first .).Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The metadata of a pod. Takes the root context, the component and its annotations. It has no chart version, which would restart every pod. */}}
{{- define "cairn.podMetadata" -}}
metadata:
  labels:
    {{- include "cairn.selector" (initial .) | nindent 4 }}
  {{- with last . }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}

{{- define "cairn.unprivilegedPod" -}}
securityContext:
  runAsNonRoot: true
  runAsUser: 65534
  runAsGroup: 65534
  fsGroup: 65534
  # Otherwise the kubelet would visit every chunk file at each start.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- end }}

{{- define "cairn.unprivilegedContainer" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* The next four make an unprivileged container a client with root's identity. */}}
{{- define "cairn.clientCommand" -}}
{{- if include "cairn.identitySecret" . -}}
- /cairn-csi
- setup
- client
- --from=/secret/identity
- --to=/tmp/identity
- --
{{- end }}
{{- end }}

{{- define "cairn.clientEnv" -}}
- { name: CAIRN_MASTER, value: {{ include "cairn.masters" . | quote }} }
{{- if include "cairn.identitySecret" . }}
- { name: CAIRN_IDENTITY, value: /tmp/identity }
{{- end }}
{{- end }}

{{- define "cairn.clientMounts" -}}
- { name: tmp, mountPath: /tmp }
{{- if include "cairn.identitySecret" . }}
- { name: identity, mountPath: /secret, readOnly: true }
{{- end }}
{{- end }}

{{- define "cairn.clientVolumes" -}}
- { name: tmp, emptyDir: { medium: Memory } }
{{- with include "cairn.identitySecret" . }}
- name: identity
  secret: { secretName: {{ quote . }}, defaultMode: 0400, items: [{ key: identity, path: identity }] }
{{- end }}
{{- end }}

{{/* A ServiceAccount with a Role. Takes the root context, the component and the rules as YAML. */}}
{{- define "cairn.account" -}}
{{- $name := printf "%s-%s" (include "cairn.name" (first .)) (index . 1) -}}
apiVersion: v1
kind: ServiceAccount
{{ include "cairn.metadata" (initial .) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "cairn.metadata" (initial .) }}
rules:
  {{- last . | trim | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "cairn.metadata" (initial .) }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ (first .).Release.Namespace | quote }} }
{{- end }}
