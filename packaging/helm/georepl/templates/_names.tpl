{{/*
Takes a text and a length, and returns the text as a DNS label of at most that length.
A text that has to change gets its hash as a suffix, so that different texts stay different.
*/}}
{{- define "georepl.dnsLabel" -}}
{{- if and (regexMatch `^[a-z0-9]([-a-z0-9]*[a-z0-9])?$` .text) (le (len .text) .length) -}}
  {{- .text -}}
{{- else -}}
  {{- $start := regexReplaceAll `[^a-z0-9]+` (lower .text) "-" | trunc (sub .length 9 | int) -}}
  {{- printf "%s-%s" (trimAll "-" $start) (sha256sum .text | trunc 8) | trimPrefix "-" -}}
{{- end -}}
{{- end -}}

{{- define "georepl.labelValue" -}}
{{- if regexMatch `^[A-Za-z0-9]([-\w.]{0,61}[A-Za-z0-9])?$` . -}}
  {{- . -}}
{{- else -}}
  {{- include "georepl.dnsLabel" (dict "text" . "length" 63) -}}
{{- end -}}
{{- end -}}

{{/*
The objects' name for a given application name.
A StatefulSet's name has at most 52 characters, because a label value repeats the name with a hash.
*/}}
{{- define "georepl.nameFor" -}}
{{- $release := .root.Release.Name | replace "." "-" -}}
{{- $joined := printf "%s-%s" $release .application -}}
{{- if .root.Values.fullnameOverride -}}
  {{- include "georepl.dnsLabel" (dict "text" .root.Values.fullnameOverride "length" 52) -}}
{{- else if eq .application "georepl" -}}
  {{- /* Installed releases have this name, so a long one gets no hash. */ -}}
  {{- ternary $release $joined (contains "georepl" $release) | trunc 52 | trimSuffix "-" -}}
{{- else -}}
  {{- /* An alias always keeps its suffix, because a release such as north-south contains two aliases. */ -}}
  {{- $isRedundant := and (eq .root.Chart.Name "georepl") (contains .application $release) -}}
  {{- include "georepl.dnsLabel" (dict "text" (ternary $release $joined $isRedundant) "length" 52) -}}
{{- end -}}
{{- end -}}

{{- define "georepl.namespace" -}}
{{- .Values.namespaceOverride | default .Release.Namespace -}}
{{- end -}}

{{/*
The application's name: nameOverride, the alias, or georepl. Helm puts an alias in .Chart.Name.
Chart 0.1.4 used georepl under an alias too. Such a StatefulSet keeps that name, because its selector is immutable.
*/}}
{{- define "georepl.application" -}}
{{- $application := .Values.nameOverride | default .Chart.Name -}}
{{- if and (not .Values.nameOverride) (ne .Chart.Name "georepl") -}}
  {{- $name := include "georepl.nameFor" (dict "root" . "application" "georepl") -}}
  {{- $labels := lookup "apps/v1" "StatefulSet" (include "georepl.namespace" .) $name | dig "metadata" "labels" dict -}}
  {{- if and
    (eq (get $labels "app.kubernetes.io/name") "georepl")
    (eq (get $labels "app.kubernetes.io/instance") .Release.Name)
    (regexMatch (printf `^%s-\d+\.` (regexQuoteMeta .Chart.Name)) (get $labels "helm.sh/chart")) -}}
    {{- $application = "georepl" -}}
  {{- end -}}
{{- end -}}
{{- $application -}}
{{- end -}}

{{- define "georepl.name" -}}
{{- include "georepl.nameFor" (dict "root" . "application" (include "georepl.application" .)) -}}
{{- end -}}

{{- define "georepl.selector" -}}
app.kubernetes.io/name: {{ include "georepl.application" . | include "georepl.labelValue" | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- /* With fullnameOverride, two aliases can have the same nameOverride. */}}
{{- if and .Values.nameOverride .Values.fullnameOverride (ne .Chart.Name "georepl") }}
app.kubernetes.io/component: {{ include "georepl.labelValue" .Chart.Name | quote }}
{{- end }}
{{- end -}}

{{- define "georepl.ownLabels" -}}
{{ include "georepl.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | include "georepl.labelValue" | quote }}
{{- end -}}

{{/* Merges a list of flat maps, of which later ones win. Unlike with `merge`, an empty string wins too. */}}
{{- define "georepl.merged" -}}
{{- $merged := dict -}}
{{- range $map := . -}}
  {{- range $key, $value := $map }}{{ $_ := set $merged $key $value }}{{ end -}}
{{- end -}}
{{- toYaml $merged -}}
{{- end -}}

{{/* Takes the root and an object's `labels`. The chart's own labels win, because the selectors use them. */}}
{{- define "georepl.labels" -}}
{{- include "georepl.merged" (list .root.Values.commonLabels .labels (include "georepl.ownLabels" .root | fromYaml)) -}}
{{- end -}}

{{/* An object's metadata. Takes the root, and optionally the object's `name`, `labels` and `annotations`. */}}
{{- define "georepl.metadata" -}}
name: {{ .name | default (include "georepl.name" .root) | quote }}
namespace: {{ include "georepl.namespace" .root | quote }}
labels: {{- include "georepl.labels" . | nindent 2 }}
{{- if or .root.Values.commonAnnotations .annotations }}
annotations: {{- include "georepl.merged" (list .root.Values.commonAnnotations .annotations) | nindent 2 }}
{{- end }}
{{- end -}}

{{/* Empty for the namespace's default service account. */}}
{{- define "georepl.serviceAccountName" -}}
{{- $account := .Values.serviceAccount | default dict -}}
{{- $names := list $account.name .Values.serviceAccountName | compact | uniq -}}
{{- if gt (len $names) 1 }}{{ fail "serviceAccount.name and serviceAccountName differ; set only one" }}{{ end -}}
{{- if $names }}{{ first $names }}{{ else if $account.create }}{{ include "georepl.name" . }}{{ end -}}
{{- end -}}

{{- define "georepl.tokenSecret" -}}
{{- .Values.http.tokenSecret.name | default (printf "%s-monitor" (include "georepl.name" .)) -}}
{{- end -}}

{{- define "georepl.remoteName" -}}
{{- .Values.remote.address | splitList "#" | last -}}
{{- end -}}
