{{/* Templates that describe a role take a list of the root context and the role's name. */}}

{{- define "accel.release" -}}
app.kubernetes.io/name: accel-dask
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "accel.selector" -}}
{{ include "accel.release" (first .) }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "accel.metadata" -}}
{{- $ := first . -}}
name: {{ $.Release.Name }}-{{ last . }}
labels:
  {{- include "accel.selector" . | nindent 2 }}
  app.kubernetes.io/managed-by: {{ $.Release.Service }}
  helm.sh/chart: {{ $.Chart.Name }}-{{ $.Chart.Version }}
{{- end }}

{{- define "accel.secret" -}}
{{ .Values.secretName | default .Release.Name }}
{{- end }}

{{/* The masters' DNS names, each followed by a suffix, separated by commas. */}}
{{- define "accel.masters" -}}
{{- $ := first . -}}
{{- $suffix := last . -}}
{{- range $i := until (int $.Values.master.replicas) -}}
{{ if $i }},{{ end }}{{ $.Release.Name }}-master-{{ $i }}.{{ $.Release.Name }}-master{{ $suffix }}
{{- end -}}
{{- end }}

{{- define "accel.podMetadata" -}}
labels: {{- include "accel.selector" . | nindent 2 }}
annotations: {{- toYaml (index (first .).Values (last .)).podAnnotations | nindent 2 }}
{{- end }}

{{- define "accel.pod" -}}
{{- $ := first . -}}
{{- $role := index $.Values (last .) -}}
serviceAccountName: {{ $.Release.Name }}
automountServiceAccountToken: false
# Service links define variables such as ACCEL_GATEWAY_PORT, which would override settings.
enableServiceLinks: false
# The pod's pause process then collects orphaned child processes.
shareProcessNamespace: true
imagePullSecrets: {{- toYaml $.Values.image.pullSecrets | nindent 2 }}
nodeSelector: {{- toYaml $role.nodeSelector | nindent 2 }}
tolerations: {{- toYaml $role.tolerations | nindent 2 }}
topologySpreadConstraints:
  {{- $selector := include "accel.selector" . }}
  {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
  - topologyKey: {{ . }}
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: {{- $selector | nindent 8 }}
  {{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "accel.container" -}}
{{- $ := first . -}}
name: {{ last . }}
image: {{ $.Values.image.repository }}:{{ $.Values.image.tag | default $.Chart.AppVersion }}
imagePullPolicy: {{ $.Values.image.pullPolicy }}
args: [serve, {{ last . }}]
envFrom: {{- toYaml $.Values.envFrom | nindent 2 }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
# Masters and workers run at a lower priority than queries, so their responses can be slow.
startupProbe:
  httpGet: {path: /healthz, port: http}
  periodSeconds: 2
  timeoutSeconds: 5
  failureThreshold: 300
livenessProbe:
  httpGet: {path: /healthz, port: http}
  periodSeconds: 10
  timeoutSeconds: 10
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, port: http}
  periodSeconds: 2
  timeoutSeconds: 5
  failureThreshold: 2
{{- end }}

{{- define "accel.env" -}}
- name: ACCEL_STORE_ENDPOINTS
  value: {{ join "," .Values.etcd.endpoints | default (include "accel.masters" (list . ":2379")) | quote }}
{{- if and .Values.storage.url .Values.storage.existingClaim }}
{{- fail "Set either storage.url or storage.existingClaim, but not both." }}
{{- end }}
{{- $settings := dict }}
{{- with ternary "/srv/accel-dask" (trimSuffix "/" .Values.storage.url) (ne .Values.storage.existingClaim "") }}
{{- $_ := set $settings "shard_store" (dict "store_dir" (print . "/shard-store")) }}
{{- $_ := set $settings "master" (dict "extract_dir" (print . "/extracts")) }}
{{- $_ := set $settings "gateway" (dict "upload_dir" (print . "/uploads")) }}
{{- end }}
{{- range $section, $fields := mergeOverwrite $settings .Values.settings }}
{{- range $field, $value := $fields }}
- name: {{ printf "ACCEL_%s_%s" $section $field | upper }}
  {{- /* Without toJson, large numbers would be written with an exponent. */}}
  value: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
{{- end }}
{{- end }}
{{- with .Values.env }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "accel.volumeMounts" -}}
- {name: settings, mountPath: /etc/accel-dask, readOnly: true}
- {name: tmp, mountPath: /tmp}
{{- if .Values.storage.existingClaim }}
- {name: storage, mountPath: /srv/accel-dask}
{{- end }}
{{- with .Values.volumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "accel.volumes" -}}
- name: settings
  secret: {secretName: {{ include "accel.secret" . }}, defaultMode: 288} # 0440
- name: tmp
  emptyDir: {}
{{- with .Values.storage.existingClaim }}
- name: storage
  persistentVolumeClaim: {claimName: {{ . }}}
{{- end }}
{{- with .Values.volumes }}
{{ toYaml . }}
{{- end }}
{{- end }}
