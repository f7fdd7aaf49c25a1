{{- /* Lets a chunkserver read the label of its node that names its rack. */ -}}
{{- if .Values.cluster.rackLabel }}
{{- $account := printf "%s-chunkserver" (include "cairn.name" .) }}
{{- $name := printf "%s:%s" .Release.Namespace $account }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "cairn.labels" (list . "chunkserver") | nindent 4 }}
rules:
  - { apiGroups: [""], resources: [nodes], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "cairn.labels" (list . "chunkserver") | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $account }}, namespace: {{ quote .Release.Namespace }} }
{{- end }}
