{{- if .Values.csi.enabled }}
{{- $labels := include "cairn.labels" (list . "driver") }}
{{- $driver := .Values.csi.driverName }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ $driver }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  attachRequired: false
  podInfoOnMount: false
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent]
{{- with .Values.storageClass }}
{{- if .create }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ quote .name }}
  labels:
    {{- $labels | nindent 4 }}
  {{- if .default }}
  annotations:
    storageclass.kubernetes.io/is-default-class: "true"
  {{- end }}
provisioner: {{ $driver }}
allowVolumeExpansion: true
volumeBindingMode: Immediate
reclaimPolicy: {{ .reclaimPolicy }}
{{- with .parameters }}
parameters:
  {{- range $key, $value := . }}
  {{- /* Helm reads numbers as floats, and would print a million as 1e+06. */}}
  {{ $key }}: {{ kindIs "float64" $value | ternary (int64 $value) $value | quote }}
  {{- end }}
{{- end }}
{{- with .mountOptions }}
mountOptions: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}
{{- if include "cairn.snapshots" . }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ quote .Values.snapshots.className }}
  labels:
    {{- $labels | nindent 4 }}
driver: {{ $driver }}
deletionPolicy: {{ .Values.snapshots.deletionPolicy }}
{{- end }}
{{- end }}
