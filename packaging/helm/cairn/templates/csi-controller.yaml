{{- define "cairn.rules.controller" -}}
- { apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, list, watch, create, update, delete] }
{{- end }}

{{- if .Values.csi.enabled }}
{{- $name := printf "%s-controller" (include "cairn.name" .) }}
{{- $component := list . "controller" }}
{{- $csi := .Values.csi }}
{{- $snapshots := include "cairn.snapshots" . }}
{{ include "cairn.account" (list . "controller" (include "cairn.rules.controller" .)) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $csi.driverName }}-controller
  labels:
    {{- include "cairn.labels" $component | nindent 4 }}
rules:
  - { apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete] }
  - { apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update] }
  - { apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch] }
  - { apiGroups: [""], resources: [events], verbs: [list, watch, create, update, patch] }
  - { apiGroups: [storage.k8s.io], resources: [csinodes, storageclasses, volumeattributesclasses], verbs: [get, list, watch] }
  - { apiGroups: [""], resources: [nodes], verbs: [get, list, watch] }
  {{- if $snapshots }}
  - { apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotclasses], verbs: [get, list, watch] }
  - { apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [get, list, watch, update] }
  - { apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents], verbs: [get, list, watch, update, patch] }
  - { apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents/status], verbs: [update, patch] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $csi.driverName }}-controller
  labels:
    {{- include "cairn.labels" $component | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $csi.driverName }}-controller }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }} }
---
apiVersion: apps/v1
kind: Deployment
{{ include "cairn.metadata" $component }}
spec:
  replicas: 1
  strategy: { type: Recreate }
  selector:
    matchLabels:
      {{- include "cairn.selector" $component | nindent 6 }}
  template:
    {{- include "cairn.podMetadata" (list . "controller" $csi.controller.podAnnotations) | nindent 4 }}
    spec:
      serviceAccountName: {{ $name }}
      {{- include "cairn.scheduling" (list . "controller" $csi.controller) | nindent 6 }}
      {{- include "cairn.unprivilegedPod" . | nindent 6 }}
      containers:
        - name: controller
          {{- include "cairn.image" . | nindent 10 }}
          command:
            {{- include "cairn.clientCommand" . | nindent 12 }}
            - /cairn-csi
            - controller
            - --endpoint=/csi/csi.sock
            - --driver-name={{ $csi.driverName }}
            - {{ printf "--root=%s" $csi.root | quote }}
          env:
            {{- include "cairn.clientEnv" . | nindent 12 }}
          readinessProbe:
            exec: { command: [/cairn-csi, probe, --endpoint=/csi/csi.sock] }
            periodSeconds: 10
            timeoutSeconds: 10
          resources: {{ toJson ($csi.controller.resources | default dict) }}
          {{- include "cairn.unprivilegedContainer" . | nindent 10 }}
          volumeMounts:
            - { name: socket, mountPath: /csi }
            {{- include "cairn.clientMounts" . | nindent 12 }}
        {{- range $sidecar := list "provisioner" "resizer" (and $snapshots "snapshotter") | compact }}
        - name: {{ $sidecar }}
          image: {{ printf "%s/%s" $csi.sidecars.registry (get $csi.sidecars $sidecar) | quote }}
          imagePullPolicy: IfNotPresent
          args:
            - --csi-address=/csi/csi.sock
            - --timeout=60s
            - --leader-election
            - --leader-election-namespace={{ $.Release.Namespace }}
            {{- if eq $sidecar "resizer" }}
            # Expansion is online, so the resizer need not watch all pods.
            - --handle-volume-inuse-error=false
            {{- end }}
          resources: {{ toJson ($csi.sidecars.resources | default dict) }}
          {{- include "cairn.unprivilegedContainer" $ | nindent 10 }}
          volumeMounts:
            - { name: socket, mountPath: /csi }
        {{- end }}
      volumes:
        - { name: socket, emptyDir: {} }
        {{- include "cairn.clientVolumes" . | nindent 8 }}
{{- end }}
