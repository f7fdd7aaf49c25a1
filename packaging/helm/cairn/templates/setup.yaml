{{- define "cairn.rules.setup" -}}
# Kubernetes cannot restrict `create` to names.
- { apiGroups: [""], resources: [secrets, configmaps], verbs: [create] }
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [{{ . }}-authority, {{ . }}-root, {{ . }}-invitation]
  verbs: [get, update]
- { apiGroups: [""], resources: [configmaps], resourceNames: [{{ . }}-state], verbs: [get, update] }
{{- end }}

{{- if .Values.cluster.enabled }}
{{- $name := include "cairn.name" . }}
{{- $component := list . "setup" }}
{{ include "cairn.account" (list . "setup" (include "cairn.rules.setup" $name)) }}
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
    {{- include "cairn.podMetadata" (list . "setup" .Values.setup.podAnnotations) | nindent 4 }}
    spec:
      serviceAccountName: {{ $name }}-setup
      {{- include "cairn.scheduling" (list . "setup" .Values.setup) | nindent 6 }}
      {{- include "cairn.unprivilegedPod" . | nindent 6 }}
      # As process 1, the program would ignore SIGTERM.
      shareProcessNamespace: true
      containers:
        - name: setup
          {{- include "cairn.image" . | nindent 10 }}
          command:
            - /cairn-csi
            - setup
            - cluster
            - --name={{ $name }}
            - --masters=$(CAIRN_MASTER)
            - --export-identity=$(CAIRN_IDENTITY)
            - --http-listen={{ include "cairn.anyHost" . }}:7421
          # With these, `kubectl exec` runs `cairn` as the cluster's root.
          env:
            {{- include "cairn.clientEnv" . | nindent 12 }}
          readinessProbe:
            httpGet: { path: /ready, port: 7421 }
            periodSeconds: 3
            timeoutSeconds: 5
          resources: {{ toJson (.Values.setup.resources | default dict) }}
          {{- include "cairn.unprivilegedContainer" . | nindent 10 }}
          volumeMounts:
            - { name: tmp, mountPath: /tmp }
      volumes:
        - { name: tmp, emptyDir: { medium: Memory } }
{{- end }}
