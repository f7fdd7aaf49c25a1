{{- /* The rules that involve several values. values.schema.json has the others. */ -}}
{{- $values := .Values }}
{{- if not $values.image.repository }}
{{- fail "image.repository is required: build packaging/Containerfile, push the image, and name it here" }}
{{- end }}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,39}$" (include "cairn.name" .)) }}
{{- fail "the release name must start with a letter, contain no dot, and have at most 34 characters, so that the pods' names are valid" }}
{{- end }}
{{- if and $values.csi.enabled (not $values.csi.sidecars.registry) }}
{{- fail "csi.sidecars.registry is required: name the registry of the Kubernetes project or your mirror of it, or set csi.enabled=false" }}
{{- end }}

{{- $service := $values.gateway.service }}
{{- if and $service.externalTrafficPolicy (eq $service.type "ClusterIP") }}
{{- fail "gateway.service.externalTrafficPolicy requires the type NodePort or LoadBalancer" }}
{{- end }}
{{- if and $service.loadBalancerSourceRanges (ne $service.type "LoadBalancer") }}
{{- fail "gateway.service.loadBalancerSourceRanges requires the type LoadBalancer" }}
{{- end }}

{{- if $values.cluster.enabled }}
  {{- range $key := list "masters" "identitySecret" }}
    {{- if get $values.external $key }}
    {{- fail (printf "external.%s requires cluster.enabled=false" $key) }}
    {{- end }}
  {{- end }}
  {{- $replication := int ($values.master.tuning.replication | default 3) }}
  {{- if lt (int $values.chunkserver.replicas) $replication }}
  {{- fail (printf "chunkserver.replicas must be at least master.tuning.replication, which is %d" $replication) }}
  {{- end }}
  {{- if gt (int ($values.storageClass.parameters.replicas | default 0)) (int $values.chunkserver.replicas) }}
  {{- fail "storageClass.parameters.replicas must not exceed chunkserver.replicas" }}
  {{- end }}
  {{- if and $values.cluster.hostNetwork (not $values.cluster.onePodPerNode) }}
  {{- fail "cluster.hostNetwork requires cluster.onePodPerNode, because two pods on a node would need the same port" }}
  {{- end }}
  {{- range $role := list "master" "chunkserver" }}
    {{- $class := (get $values $role).persistence.storageClass }}
    {{- if and $values.csi.enabled (eq $class $values.storageClass.name) }}
    {{- fail (printf "%s.persistence.storageClass is Cairn's own class, but the cluster cannot store its disks in itself" $role) }}
    {{- end }}
    {{- if and $values.csi.enabled $values.storageClass.create $values.storageClass.default (not $class) }}
    {{- fail (printf "%s.persistence.storageClass is required with storageClass.default, because the cluster cannot store its disks in itself" $role) }}
    {{- end }}
    {{- $installed := lookup "apps/v1" "StatefulSet" $.Release.Namespace (printf "%s-%s" (include "cairn.name" $) $role) }}
    {{- $size := dig "metadata" "annotations" "cairn/persistence-size" "" $installed }}
    {{- if and $size (ne $size (get $values $role).persistence.size) }}
    {{- fail (printf "%s.persistence.size is %s, and Kubernetes cannot change it in place; see \"Enlarge the disks\" in docs/guides/kubernetes.md" $role $size) }}
    {{- end }}
  {{- end }}
{{- else }}
  {{- if $values.cluster.rackLabel }}
  {{- fail "cluster.rackLabel requires cluster.enabled=true" }}
  {{- end }}
  {{- if not $values.external.masters }}
  {{- fail "external.masters is required with cluster.enabled=false" }}
  {{- end }}
  {{- if not (or $values.csi.enabled $values.gateway.enabled) }}
  {{- fail "nothing to install: set one of cluster.enabled, csi.enabled and gateway.enabled" }}
  {{- end }}
{{- end }}
