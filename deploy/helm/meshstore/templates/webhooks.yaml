{{- /*
Each way to turn injection on, with what it requires of the labels of the namespace and of the pod. A selector has no OR, so each way
is a webhook. A pod may match several, because injection is idempotent.
*/}}
{{- $enabled := "{key: meshstore.io/inject, operator: In, values: [enabled]}" }}
{{- $notDisabled := "{key: meshstore.io/inject, operator: NotIn, values: [disabled]}" }}
{{- $noOptOut := "{key: sidecar.istio.io/inject, operator: NotIn, values: ['false']}" }}
{{- $ways := dict
  "namespace" (dict "namespace" (list $enabled) "pod" (list $noOptOut) "byNamespace" true)
  "pod" (dict "pod" (list $enabled)) }}
{{- if .Values.istioInjection }}
{{- $istioEnabled := "{key: istio-injection, operator: In, values: [enabled]}" }}
{{- $istioNotDisabled := "{key: istio-injection, operator: NotIn, values: [disabled]}" }}
{{- $optIn := "{key: sidecar.istio.io/inject, operator: In, values: ['true']}" }}
{{- $revision := "{key: istio.io/rev, operator: Exists}" }}
{{- $ways = merge $ways (dict
  "istio-namespace" (dict "namespace" (list $istioEnabled) "pod" (list $noOptOut) "byNamespace" true)
  "istio-pod" (dict "namespace" (list $istioNotDisabled) "pod" (list $optIn))
  "revision-namespace" (dict "namespace" (list $revision $istioNotDisabled) "pod" (list $noOptOut) "byNamespace" true)
  "revision-pod" (dict "namespace" (list $istioNotDisabled) "pod" (list $revision $noOptOut))) }}
{{- end }}
{{- /* A sidecar needs the servers, their volumes and the cluster's DNS. Istio skips the same namespaces. */}}
{{- $never := list .Release.Namespace "meshstore-system" "kube-system" "kube-public" "kube-node-lease" "local-path-storage" }}
{{- $eligible := print "{key: kubernetes.io/metadata.name, operator: NotIn, values: " (toJson $never) "}" }}
{{- $allowed := print $eligible ", " $notDisabled -}}
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: meshstore
  {{- template "meshstore.common" . }}
webhooks:
{{- range $name, $way := $ways }}
- name: {{ $name }}.inject.meshstore.io
  {{- template "meshstore.webhook" (list $.Release.Namespace "/inject") }}
  # A pod without its sidecar would accept plaintext and enforce no policy.
  failurePolicy: Fail
  reinvocationPolicy: IfNeeded
  rules:
  - {apiGroups: [""], apiVersions: ["*"], resources: [pods], operations: [CREATE], scope: "*"}
  namespaceSelector:
    matchExpressions: [{{ range $way.namespace }}{{ . }}, {{ end }}{{ $allowed }}]
  objectSelector:
    matchExpressions: [{{ range $way.pod }}{{ . }}, {{ end }}{{ $notDisabled }}]
{{- end }}
{{- if .Values.nodeAgent.enabled }}
{{- $modes := dict "node" "meshstore.io/dataplane-mode" }}
{{- if .Values.nodeAgent.istioAmbient }}{{ $modes = merge $modes (dict "ambient" "istio.io/dataplane-mode") }}{{ end }}
{{- range $mode, $label := $modes }}
{{- $inMode := print "{key: " $label ", operator: In, values: [" $mode "]}" }}
{{- range $scope := list "namespace" "pod" }}
- name: {{ $mode }}-{{ $scope }}.gate.meshstore.io
  {{- template "meshstore.webhook" (list $.Release.Namespace "/gate") }}
  # Without its gate, an application would start before its traffic is captured.
  failurePolicy: Fail
  reinvocationPolicy: IfNeeded
  rules:
  - {apiGroups: [""], apiVersions: ["*"], resources: [pods], operations: [CREATE], scope: "*"}
  namespaceSelector:
    matchExpressions: [{{ if eq $scope "namespace" }}{{ $inMode }}, {{ end }}{{ $eligible }}]
  objectSelector:
    matchExpressions:
    {{- if eq $scope "pod" }}
    - {{ $inMode }}
    {{- end }}
    {{- range $modes }}
    - {key: {{ . }}, operator: NotIn, values: [none]}
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata:
  name: meshstore
  {{- template "meshstore.common" . }}
webhooks:
- name: validate.meshstore.io
  {{- template "meshstore.webhook" (list .Release.Namespace "/validate") }}
  # The syncer validates each object again.
  failurePolicy: Ignore
  rules:
  {{- range (.Files.Get "files/kinds.yaml" | fromYaml).kinds }}
  - {apiGroups: [{{ .group }}], apiVersions: ["*"], resources: [{{ .plural }}], operations: [CREATE, UPDATE], scope: "*"}
  {{- end }}
  - {apiGroups: [security.istio.io], apiVersions: ["*"], resources: [peerauthentications], operations: [DELETE], scope: "*"}
  - {apiGroups: [""], apiVersions: ["*"], resources: [pods/ephemeralcontainers], operations: [UPDATE], scope: "*"}
- name: metadata.validate.meshstore.io
  {{- template "meshstore.webhook" (list .Release.Namespace "/validate") }}
  failurePolicy: Ignore
  timeoutSeconds: 2
  rules:
  - {apiGroups: [""], apiVersions: ["*"], resources: [namespaces, services], operations: [CREATE, UPDATE], scope: "*"}
  - {apiGroups: [""], apiVersions: ["*"], resources: [pods], operations: [CREATE], scope: "*"}
  matchConditions:
  - name: has-metadata-for-a-mesh
    expression: >-
      has(object.metadata.labels) && object.metadata.labels.exists(key,
      key.contains('istio') || key == 'meshstore.io/dataplane-mode' || key == 'meshstore.io/inject' && request.kind.kind == 'Namespace') ||
      has(object.metadata.annotations) && object.metadata.annotations.exists(key, key.contains('istio'))
{{- range $name, $way := $ways }}
{{- if $way.byNamespace }}
- name: {{ $name }}.warn.meshstore.io
  {{- template "meshstore.webhook" (list $.Release.Namespace "/warn") }}
  failurePolicy: Ignore
  rules:
  - {apiGroups: [apps], apiVersions: ["*"], resources: [daemonsets, deployments, statefulsets], operations: [CREATE, UPDATE], scope: "*"}
  - {apiGroups: [batch], apiVersions: ["*"], resources: [cronjobs, jobs], operations: [CREATE], scope: "*"}
  namespaceSelector:
    matchExpressions: [{{ range $way.namespace }}{{ . }}, {{ end }}{{ $allowed }}]
{{- end }}
{{- end }}
