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

{{/*
Not empty on OpenShift. `helm upgrade --reuse-values` leaves values unset that the installed chart lacked.
Masters that already run as a fixed user keep it, because their disks belong to that user.
*/}}
{{- define "cairn.openShift" -}}
{{- $wanted := toString .Values.openShift }}
{{- if eq $wanted "true" }}true
{{- else if and (ne $wanted "false") (.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
  {{- $masters := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-master" (include "cairn.name" .)) }}
  {{- if ne (dig "spec" "template" "spec" "securityContext" "runAsUser" 0 $masters | int) 65534 }}true{{ end }}
{{- end }}
{{- end }}

{{/* The host part of an address that listens on all interfaces. */}}
{{- define "cairn.anyHost" -}}
{{ eq (toString .Values.ipFamily) "IPv6" | ternary "[::]" "0.0.0.0" }}
{{- end }}

{{- define "cairn.image" -}}
image: {{ printf "%s:%s" .Values.image.repository (include "cairn.version" .) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{/* The placement of a pod. Takes the root context, the component and its values. */}}
{{- define "cairn.scheduling" -}}
{{- $own := last . }}
{{- $component := index . 1 }}
{{- $isServer := has $component (list "master" "chunkserver") }}
{{- $selector := dict "matchLabels" (include "cairn.selector" (initial .) | fromYaml) }}
{{- $affinity := deepCopy ($own.affinity | default dict) }}
{{- if and $isServer (first .).Values.cluster.onePodPerNode }}
  {{- $required := "requiredDuringSchedulingIgnoredDuringExecution" }}
  {{- $anti := $affinity.podAntiAffinity | default dict }}
  {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
  {{- $_ := set $affinity "podAntiAffinity" (set $anti $required (append (get $anti $required | default list) $term)) }}
{{- end }}
{{- if and (eq $component "gateway") (not $affinity) }}
  {{- /* A spread constraint turns off the scheduler's own spreading over nodes. */}}
  {{- $preference := dict "weight" 100 "podAffinityTerm" (dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector) }}
  {{- $affinity = dict "podAntiAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" (list $preference)) }}
{{- end }}
{{- $spread := $own.topologySpreadConstraints }}
{{- if and (or $isServer (eq $component "gateway")) (not (hasKey $own "topologySpreadConstraints")) }}
  {{- $key := (first .).Values.cluster.rackLabel | default "topology.kubernetes.io/zone" }}
  {{- $spread = list (dict "topologyKey" $key "maxSkew" 1 "whenUnsatisfiable" "ScheduleAnyway" "labelSelector" $selector) }}
{{- end -}}
enableServiceLinks: false
nodeSelector:
  {{- merge (dict "kubernetes.io/os" "linux") ($own.nodeSelector | default dict) | toYaml | nindent 2 }}
{{- with $affinity }}
affinity:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $spread }}
topologySpreadConstraints:
  {{- toYaml . | nindent 2 }}
{{- end }}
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

{{/* With another fsGroupChangePolicy, the kubelet would visit every chunk file at each start. */}}
{{- define "cairn.unprivilegedPod" -}}
{{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if not (include "cairn.openShift" .) }}
  {{- $context = merge $context (dict "runAsUser" 65534 "runAsGroup" 65534 "fsGroup" 65534) }}
{{- end }}
{{- range $key, $value := .Values.podSecurityContext }}{{ $_ := set $context $key $value }}{{ end -}}
securityContext:
  {{- toYaml $context | nindent 2 }}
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

{{/* The plugin and the keeper need no API access. On OpenShift, an account entitles them to run privileged. */}}
{{- define "cairn.privilegedAccount" -}}
automountServiceAccountToken: false
{{- if include "cairn.openShift" . }}
serviceAccountName: {{ include "cairn.name" . }}-node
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
