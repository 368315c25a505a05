{{- if .Values.networkPolicy.enabled }}
{{- $policy := .Values.networkPolicy }}
{{- /* Outgoing connections are not restricted, because the chart does not know the data sources. */}}
{{- range $name := list "master" "worker" "gateway" }}
{{- $role := list $ $name }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "accel.metadata" $role | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "accel.selector" $role | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "accel.release" $ | nindent 14 }}
    {{- /* A rule with an empty list of peers would allow all peers, so it is omitted. */}}
    {{- with $policy.monitoring }}
    - from: {{- toYaml . | nindent 8 }}
      ports: [{port: http}]
    {{- end }}
    {{- if and (eq $name "gateway") $policy.clients }}
    - from: {{- toYaml $policy.clients | nindent 8 }}
      ports: [{port: flight}, {port: postgres}, {port: mysql}, {port: api}]
    {{- end }}
{{- end }}
{{- end }}
