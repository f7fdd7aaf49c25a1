{{- if .Values.gateway.enabled }}
{{- $component := list . "gateway" }}
{{- $gateway := .Values.gateway }}
{{- $service := $gateway.service }}
apiVersion: v1
kind: Service
{{ include "cairn.metadata" $component }}
  {{- with $service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $service.type }}
  {{- with $service.externalTrafficPolicy | default (eq $service.type "LoadBalancer" | ternary "Local" "") }}
  externalTrafficPolicy: {{ . }}
  {{- end }}
  {{- with $service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    {{- include "cairn.selector" $component | nindent 4 }}
  ports:
    - { name: s3, port: {{ int $service.port }}, targetPort: s3 }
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
kind: Deployment
{{ include "cairn.metadata" $component }}
spec:
  replicas: {{ int $gateway.replicas }}
  selector:
    matchLabels:
      {{- include "cairn.selector" $component | nindent 6 }}
  template:
    {{- include "cairn.podMetadata" (list . "gateway" $gateway.podAnnotations) | nindent 4 }}
    spec:
      automountServiceAccountToken: false
      {{- include "cairn.scheduling" (list . "gateway" $gateway) | nindent 6 }}
      {{- include "cairn.unprivilegedPod" . | nindent 6 }}
      containers:
        - name: gateway
          {{- include "cairn.image" . | nindent 10 }}
          command:
            {{- include "cairn.clientCommand" . | nindent 12 }}
            - /cairn-gateway
            - --listen={{ include "cairn.anyHost" . }}:9000
            - --http-listen={{ include "cairn.anyHost" . }}:9001
            {{- if $gateway.tlsSecret }}
            - --tls-cert=/tls/tls.crt
            - --tls-key=/tls/tls.key
            {{- end }}
            - {{ printf "--root=%s" $gateway.root | quote }}
            {{- range $gateway.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            {{- include "cairn.clientEnv" . | nindent 12 }}
          ports:
            - { name: s3, containerPort: 9000 }
            - { name: http, containerPort: 9001 }
          readinessProbe:
            httpGet: { path: /health, port: http }
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson ($gateway.resources | default dict) }}
          {{- include "cairn.unprivilegedContainer" . | nindent 10 }}
          volumeMounts:
            {{- include "cairn.clientMounts" . | nindent 12 }}
            {{- if $gateway.tlsSecret }}
            - { name: tls, mountPath: /tls, readOnly: true }
            {{- end }}
      volumes:
        {{- include "cairn.clientVolumes" . | nindent 8 }}
        {{- with $gateway.tlsSecret }}
        - { name: tls, secret: { secretName: {{ quote . }}, defaultMode: 0440 } }
        {{- end }}
{{- end }}
