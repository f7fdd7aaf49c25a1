{{- /* The masters and the chunkservers. */ -}}
{{- define "cairn.config.master" -}}
data: /data
listen: "{{ include "cairn.anyHost" . }}:7400"
http_listen: "{{ include "cairn.anyHost" . }}:7401"
http_any_interface: true
secure: true
data_plane: {{ .Values.cluster.dataPlane }}
{{- end }}

{{- define "cairn.config.chunkserver" -}}
data: [/data]
listen: "{{ include "cairn.anyHost" . }}:7410"
http_listen: "{{ include "cairn.anyHost" . }}:7411"
http_any_interface: true
{{- end }}

{{- define "cairn.rules.master" -}}
- { apiGroups: [""], resources: [secrets], resourceNames: [{{ . }}-authority], verbs: [get] }
- { apiGroups: [""], resources: [configmaps], resourceNames: [{{ . }}-state], verbs: [get] }
{{- end }}

{{- define "cairn.rules.chunkserver" -}}
- { apiGroups: [""], resources: [secrets], resourceNames: [{{ . }}-invitation], verbs: [get] }
{{- end }}

{{- if .Values.cluster.enabled }}
{{- $name := include "cairn.name" . }}
{{- range $role := list "master" "chunkserver" }}
{{- $own := get $.Values $role }}
{{- $component := list $ $role }}
{{- $isMaster := eq $role "master" }}
{{- $port := ternary 7400 7410 $isMaster }}
{{- $settings := dict "masters" (include "cairn.masters" $ | splitList ",") }}
{{- $encryption := $.Values.cluster.encryption | default dict }}
{{- if $encryption.keySecret }}{{ $_ := set $settings "encryption_key_file" "/encryption/key" }}{{ end }}
{{- if $encryption.declared }}{{ $_ := set $settings "encryption_declared" true }}{{ end }}
{{- if and $isMaster $encryption.required }}{{ $_ := set $settings "require_encryption" true }}{{ end }}
{{- with $own.tuning }}{{ $_ := set $settings "tuning" . }}{{ end }}
{{- $config := printf "%s\n%s" (include (print "cairn.config." $role) $) (toYaml $settings) }}
---
{{ include "cairn.account" (list $ $role (include (print "cairn.rules." $role) $name)) }}
---
apiVersion: v1
kind: ConfigMap
{{ include "cairn.metadata" $component }}
data:
  {{ $role }}.yaml: |
    {{- $config | nindent 4 }}
---
apiVersion: v1
kind: Service
{{ include "cairn.metadata" $component }}
spec:
  clusterIP: None
  # A pod becomes ready only after the others have reached it by name.
  publishNotReadyAddresses: true
  selector:
    {{- include "cairn.selector" $component | nindent 4 }}
  ports:
    - { name: cairn, port: {{ $port }} }
    - { name: http, port: {{ add1 $port }} }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "cairn.metadata" $component }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "cairn.selector" $component | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
{{ include "cairn.metadata" $component }}
  # The size as it was written. Kubernetes normalizes the one in the claim template.
  annotations: { cairn/persistence-size: {{ quote $own.persistence.size }} }
spec:
  serviceName: {{ $name }}-{{ $role }}
  replicas: {{ int $own.replicas }}
  # No pod is ready without the others. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "cairn.selector" $component | nindent 6 }}
  template:
    {{- $annotations := merge (dict "checksum/config" (sha256sum $config)) ($own.podAnnotations | default dict) }}
    {{- include "cairn.podMetadata" (list $ $role $annotations) | nindent 4 }}
    spec:
      serviceAccountName: {{ $name }}-{{ $role }}
      {{- include "cairn.scheduling" (list $ $role $own) | nindent 6 }}
      {{- include "cairn.unprivilegedPod" $ | nindent 6 }}
      # As process 1, a program would ignore SIGTERM until it has installed a handler.
      shareProcessNamespace: true
      # A chunkserver may need five minutes to flush acknowledged `async` writes.
      terminationGracePeriodSeconds: {{ ternary 30 360 $isMaster }}
      {{- if $.Values.cluster.hostNetwork }}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      {{- end }}
      containers:
        - name: {{ $role }}
          {{- include "cairn.image" $ | nindent 10 }}
          command:
            - /cairn-csi
            - setup
            - {{ $role }}
            - --name={{ $name }}
            - --data=/data
            {{- if $encryption.keySecret }}
            - --encryption-key-file=/encryption/key
            {{- end }}
            {{- if $isMaster }}
            - --pod=$(POD_NAME)
            {{- else if $.Values.cluster.rackLabel }}
            - --node=$(NODE_NAME)
            - --rack-label={{ $.Values.cluster.rackLabel }}
            {{- end }}
            - --
            - /cairn-{{ $role }}
            - --config=/config/{{ $role }}.yaml
            - --advertise=$(POD_NAME).{{ include "cairn.domain" $component }}:{{ $port }}
            {{- if not (or $isMaster $.Values.cluster.rackLabel) }}
            - --rack=$(NODE_NAME)
            {{- end }}
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
          ports:
            - { name: cairn, containerPort: {{ $port }} }
            - { name: http, containerPort: {{ add1 $port }} }
          # Allows an hour. A master is healthy only after it has loaded its checkpoint, during which it may not respond.
          startupProbe:
            httpGet: { path: {{ ternary "/health" "/live" $isMaster }}, port: http }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 1800
          livenessProbe:
            httpGet: { path: /live, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 12
          readinessProbe:
            httpGet: { path: /ready, port: http }
            periodSeconds: 3
            timeoutSeconds: 5
          resources: {{ toJson ($own.resources | default dict) }}
          {{- include "cairn.unprivilegedContainer" $ | nindent 10 }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: config, mountPath: /config, readOnly: true }
            {{- if $encryption.keySecret }}
            - { name: encryption, mountPath: /encryption, readOnly: true }
            {{- end }}
      volumes:
        - { name: config, configMap: { name: {{ $name }}-{{ $role }} } }
        {{- with $encryption.keySecret }}
        - { name: encryption, secret: { secretName: {{ quote . }}, defaultMode: 0440, items: [{ key: key, path: key }] } }
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $own.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: { requests: { storage: {{ quote $own.persistence.size }} } }
{{- end }}
{{- end }}
