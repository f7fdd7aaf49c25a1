{{- /*
GKE admits pods of the system priority classes only in a namespace that has a quota for them. Elsewhere the quota has no effect.
It is omitted there without the driver, because the administrator of a namespace may not create quotas.
*/ -}}
{{- if or .Values.csi.enabled (contains "-gke" .Capabilities.KubeVersion.Version) }}
apiVersion: v1
kind: ResourceQuota
{{ include "cairn.metadata" (list . "critical-pods") }}
spec:
  hard: { pods: 1G }
  scopeSelector:
    matchExpressions:
      - { scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical] }
{{- end }}
