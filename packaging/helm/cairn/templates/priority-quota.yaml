{{- /*
GKE admits pods of the system priority classes only in a namespace that has a quota for them. Elsewhere the quota has no effect.
It is omitted there without the driver, because the administrator of a namespace may not create quotas.
*/ -}}
{{- $isSystem := dict }}
{{- range $key, $own := dict "node" .Values.csi.node "master" .Values.master "chunkserver" .Values.chunkserver }}
  {{- $_ := set $isSystem $key (hasPrefix "system-" ($own.priorityClassName | default "")) }}
{{- end }}
{{- $servers := and .Values.cluster.enabled (or $isSystem.master $isSystem.chunkserver) }}
{{- if or (and .Values.csi.enabled (or $isSystem.node $servers)) (and $servers (contains "-gke" .Capabilities.KubeVersion.Version)) }}
apiVersion: v1
kind: ResourceQuota
{{ include "cairn.metadata" (list . "critical-pods") }}
spec:
  hard: { pods: 1G }
  scopeSelector:
    matchExpressions:
      - { scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical] }
{{- end }}
