# Clients connect here first, and are then sent to the pod that has their data.
apiVersion: v1
kind: Service
metadata:
  {{- include "millrace.metadata" (list . "" .Values.service.annotations) | nindent 2 }}
spec:
  type: {{ .Values.service.type }}
  {{- include "millrace.ipFamilies" $ }}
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
  {{- include "millrace.ipFamilies" $ }}
  # A pod is not ready while it joins or drains, but clients must reach it.
  publishNotReadyAddresses: true
  selector:
    {{- include "millrace.selector" . | nindent 4 }}
  ports:
    {{- range $port, $number := include "millrace.ports" . | fromYaml }}
    - { name: {{ $port }}, port: {{ $number }} }
    {{- end }}
{{- range $listener := .Values.kafkaListeners }}
{{- with $service := .service }}
{{- range max (include "millrace.replicas" $) $.Values.autoscaling.max | int | until }}
{{- $pod := print (include "millrace.name" $) "-" . }}
{{- $annotations := $service.annotations | default dict | toJson | replace "$(POD_NAME)" $pod | fromJson }}
---
# Kafka's clients must reach each pod by itself.
apiVersion: v1
kind: Service
metadata:
  {{- include "millrace.metadata" (list $ (print "-" . "-" $listener.name) $annotations) | nindent 2 }}
spec:
  type: {{ $service.type }}
  {{- include "millrace.ipFamilies" $ }}
  {{- with $service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    - { name: kafka, port: {{ regexFind "[0-9]+$" $listener.advertise }}, targetPort: {{ $listener.port }} }
{{- end }}
{{- end }}
{{- end }}
