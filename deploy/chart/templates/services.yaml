# Clients connect here first, and are then sent to the pod that has their data.
apiVersion: v1
kind: Service
metadata:
  {{- include "millrace.metadata" (list . "") | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    {{- include "millrace.selector" . | nindent 4 }}
  ports:
    {{- range $port, $number := include "millrace.ports" . | fromYaml }}
    - { name: {{ $port }}, port: {{ $number }}, targetPort: {{ $port }} }
    {{- end }}
---
# Gives each pod a DNS name.
apiVersion: v1
kind: Service
metadata:
  {{- include "millrace.metadata" (list . "-pods") | nindent 2 }}
spec:
  clusterIP: None
  # A pod is not ready while it joins or drains, but clients must reach it.
  publishNotReadyAddresses: true
  selector:
    {{- include "millrace.selector" . | nindent 4 }}
  ports:
    {{- range $port, $number := include "millrace.ports" . | fromYaml }}
    - { name: {{ $port }}, port: {{ $number }} }
    {{- end }}
