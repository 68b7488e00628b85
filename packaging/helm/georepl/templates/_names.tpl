{{/* A StatefulSet's name has at most 52 characters, because a label value repeats it with a hash. */}}
{{- define "georepl.name" -}}
{{- $name := ternary .Release.Name (printf "%s-georepl" .Release.Name) (contains "georepl" .Release.Name) -}}
{{- $name | replace "." "-" | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "georepl.selector" -}}
app.kubernetes.io/name: georepl
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "georepl.labels" -}}
{{ include "georepl.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{- define "georepl.tokenSecret" -}}
{{- .Values.http.tokenSecret.name | default (printf "%s-monitor" (include "georepl.name" .)) -}}
{{- end -}}

{{- define "georepl.remoteName" -}}
{{- .Values.remote.address | splitList "#" | last -}}
{{- end -}}
