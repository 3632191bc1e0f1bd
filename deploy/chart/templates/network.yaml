{{- if .Values.ingress.enabled }}
{{- $ingress := .Values.ingress }}
{{- /* By default, ingress-nginx refuses bodies above 1 MiB and ends the longest polls. Other controllers ignore these. */}}
{{- $annotations := dict "nginx.ingress.kubernetes.io/proxy-body-size" "16m" "nginx.ingress.kubernetes.io/proxy-read-timeout" "120" }}
{{- if .Values.tls.secret }}{{ $_ := set $annotations "nginx.ingress.kubernetes.io/backend-protocol" "HTTPS" }}{{ end }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "millrace.metadata" (list . "" (mergeOverwrite $annotations $ingress.annotations)) | nindent 2 }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with $ingress.tlsSecret }}
  tls:
    - { secretName: {{ quote . }}, hosts: {{ toJson $ingress.hosts }} }
  {{- end }}
  rules:
    {{- range $ingress.hosts | default (list "") }}
    - http:
        paths:
          - { path: /, pathType: Prefix, backend: { service: { name: {{ include "millrace.name" $ }}, port: { name: http } } } }
      {{- with . }}
      host: {{ quote . }}
      {{- end }}
    {{- end }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
{{- $policy := .Values.networkPolicy }}
{{- $ports := include "millrace.ports" . | fromYaml }}
{{- $names := dict "key" "app.kubernetes.io/name" "operator" "In" "values" (list .Chart.Name (print .Chart.Name "-backup")) }}
{{- $own := dict "matchLabels" (dict "app.kubernetes.io/instance" .Release.Name) "matchExpressions" (list $names) | toJson }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "millrace.metadata" (list . "") | nindent 2 }}
spec:
  # The servers and their backups.
  podSelector: {{ $own }}
  policyTypes: [Ingress, Egress]
  ingress:
    # Only this rule includes the peer port.
    - from: [{ podSelector: {{ $own }} }]
    - from: {{ toJson $policy.clients }}
      ports:
        {{- range $ports }}
        - port: {{ . }}
        {{- end }}
        {{- range .Values.kafkaListeners }}
        - port: {{ .port }}
        {{- end }}
    {{- with $policy.httpClients }}
    - from: {{ toJson . }}
      ports: [{ port: {{ $ports.http }} }, { port: {{ $ports.console }} }]
    {{- end }}
  egress:
    - to: [{ podSelector: {{ $own }} }]
    - ports: [{ port: 53, protocol: UDP }, { port: 53, protocol: TCP }]
    {{- range $policy.egress }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
