{{- /* The node plugin, and the keeper that holds its mounts open while it restarts. */ -}}
{{- if .Values.csi.enabled }}
{{- $csi := .Values.csi }}
{{- $secret := include "cairn.identitySecret" . }}
{{- $state := printf "/var/lib/cairn-csi/%s" $csi.driverName }}
{{- if include "cairn.openShift" . }}
{{- $rule := "- { apiGroups: [security.openshift.io], resources: [securitycontextconstraints], resourceNames: [privileged], verbs: [use] }" }}
{{ include "cairn.account" (list . "node" $rule) }}
---
{{- end }}
apiVersion: apps/v1
kind: DaemonSet
{{ include "cairn.metadata" (list . "node") }}
spec:
  selector:
    matchLabels:
      {{- include "cairn.selector" (list . "node") | nindent 6 }}
  minReadySeconds: 2
  updateStrategy:
    type: {{ $csi.node.updateStrategy }}
    {{- if eq $csi.node.updateStrategy "RollingUpdate" }}
    # The successor is pulled and waiting before the old plugin stops. It must count as ready meanwhile, so there is no probe.
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }
    {{- end }}
  template:
    {{- include "cairn.podMetadata" (list . "node" $csi.node.podAnnotations) | nindent 4 }}
    spec:
      {{- include "cairn.privilegedAccount" . | nindent 6 }}
      {{- include "cairn.scheduling" (list . "node" $csi.node) | nindent 6 }}
      # A mount reads the supplementary groups of its callers from /proc.
      hostPID: true
      terminationGracePeriodSeconds: 75
      containers:
        - name: node
          {{- include "cairn.image" . | nindent 10 }}
          command:
            - /cairn-csi
            - node
            - --node-id=$(NODE_NAME)
            - --driver-name={{ $csi.driverName }}
            - {{ printf "--kubelet-dir=%s" $csi.kubeletDir | quote }}
            - --state-dir=/state
          env:
            - { name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
            - { name: CAIRN_MASTER, value: {{ include "cairn.masters" . | quote }} }
            {{- if $secret }}
            - { name: CAIRN_IDENTITY, value: /secret/identity }
            {{- end }}
          resources: {{ toJson ($csi.node.resources | default dict) }}
          securityContext: { privileged: true, runAsUser: 0, runAsGroup: 0 }
          volumeMounts:
            - { name: kubelet, mountPath: {{ quote $csi.kubeletDir }}, mountPropagation: Bidirectional }
            - { name: state, mountPath: /state }
            - { name: fuse, mountPath: /dev/fuse }
            {{- if $secret }}
            - { name: identity, mountPath: /secret, readOnly: true }
            {{- end }}
      volumes:
        - { name: kubelet, hostPath: { path: {{ quote $csi.kubeletDir }}, type: Directory } }
        - { name: state, hostPath: { path: {{ $state }}, type: DirectoryOrCreate } }
        - { name: fuse, hostPath: { path: /dev/fuse, type: CharDevice } }
        {{- with $secret }}
        - name: identity
          secret: { secretName: {{ quote . }}, defaultMode: 0400, items: [{ key: identity, path: identity }] }
        {{- end }}
---
apiVersion: apps/v1
kind: DaemonSet
{{ include "cairn.metadata" (list . "keeper") }}
spec:
  selector:
    matchLabels:
      {{- include "cairn.selector" (list . "keeper") | nindent 6 }}
  # An upgrade must not stop both holders of a mount at once.
  updateStrategy: { type: OnDelete }
  template:
    {{- include "cairn.podMetadata" (list . "keeper" $csi.node.podAnnotations) | nindent 4 }}
    spec:
      {{- include "cairn.privilegedAccount" . | nindent 6 }}
      {{- include "cairn.scheduling" (list . "keeper" $csi.node) | nindent 6 }}
      # A keeper that is stopping waits two minutes for a plugin.
      terminationGracePeriodSeconds: 130
      containers:
        - name: keeper
          {{- include "cairn.image" . | nindent 10 }}
          command: [/cairn-csi, keep, --state-dir=/state]
          resources: { requests: { cpu: 1m, memory: 16Mi } }
          # SELinux lets only a privileged container write to the host's directory and receive the plugin's descriptors.
          securityContext: { privileged: true, runAsUser: 0, runAsGroup: 0, readOnlyRootFilesystem: true }
          volumeMounts:
            - { name: state, mountPath: /state }
      volumes:
        - { name: state, hostPath: { path: {{ $state }}, type: DirectoryOrCreate } }
{{- end }}
