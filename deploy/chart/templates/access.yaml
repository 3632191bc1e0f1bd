{{- if not .Values.serviceAccount.name }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "millrace.metadata" (list . "" .Values.serviceAccount.annotations) | nindent 2 }}
{{- end }}
{{- if and .Values.auth.enabled (not .Values.auth.secret) (not (lookup "v1" "Secret" .Release.Namespace (include "millrace.usersSecret" .))) }}
{{- $admin := print "millrace_" (randAlphaNum 43) }}
{{- $metrics := print "millrace_" (randAlphaNum 43) }}
---
# Created once. A hook is not part of the release, so upgrades, rollbacks and uninstalls keep the users as they are.
apiVersion: v1
kind: Secret
metadata:
  {{- include "millrace.metadata" (list . "-users" (dict "helm.sh/hook" "pre-install,pre-upgrade")) | nindent 2 }}
stringData:
  admin-token: {{ $admin }}
  metrics-token: {{ $metrics }}
  users: |
    {{- /* A random hash matches no password. Without one, any certificate named admin would log in. */}}
    admin:$scrypt$ln=14,r=8,p=1${{ randAlphaNum 22 }}${{ randAlphaNum 43 }}:prn::*,READ_UPDATE
    admin/helm:{{ include "millrace.tokenKey" $admin }}:prn::*,READ_UPDATE
    admin/prometheus:{{ include "millrace.tokenKey" $metrics }}:prn::/,READ
{{- end }}
