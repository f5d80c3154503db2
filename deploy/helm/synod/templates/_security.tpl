{{/* Refuses values that would open a port without the operator's word, or cut off the pods that run. */}}

{{/* A TLS mode as text. YAML reads an unquoted off as false. */}}
{{- define "synod.mode" -}}
{{- if eq (toString .) "false" }}off{{ else if . }}{{ . }}{{ end }}
{{- end }}

{{/*
The nodes apply the same rules to their modes, but a failure here comes before any pod is replaced. No default suits the
NetworkPolicy: a narrow one would cut off clients, and a wide one would undo the operator's own policies, which add up.
*/}}
{{- define "synod.checkChoices" -}}
{{- $tls := .Values.config.tls | default dict }}
{{- $auth := .Values.config.auth | default dict }}
{{- $needed := list }}
{{- range $port := list "peers" "clients" "http" }}
{{- $mode := include "synod.mode" (get $tls $port) }}
{{- if and (eq $port "clients") $tls.cert }}
{{- $mode = $mode | default "require" }}
{{- end }}
{{- if not $mode }}
{{- $needed = printf "config.tls.%s=off" $port | append $needed }}
{{- else if and (eq $mode "require") (ne $port "peers") (not (or $auth.file $auth.token_file $tls.client_ca)) }}
{{- $needed = printf "config.tls.%s=accept" $port | append $needed }}
{{- end }}
{{- end }}
{{- $problems := list }}
{{- if $needed }}
{{- $problems = append $problems (printf "the nodes would admit everybody who reaches them. If your network is trusted, or if the running nodes have no TLS on these ports, add --set %s. Unless config.tls.peers is require, whoever reaches a peer port can join the cluster, and read and write all data. Write require for a port that already requires TLS and credentials. To protect a running cluster, follow \"Switching a running cluster\" in docs/how-to/secure.md. To protect a new cluster, set config.tls.cert, config.auth.file and the mode require for config.tls.peers, clients and http; see docs/how-to/deploy.md" (join "," $needed)) }}
{{- end }}
{{- $policy := .Values.networkPolicy | default dict }}
{{- if and (dig "enabled" true $policy) (not $policy.from) }}
{{- $problems = append $problems `networkPolicy.from must list your clients and your monitoring. For all pods of this namespace, add --set-json 'networkPolicy.from=[{"podSelector":{}}]'. If you keep policies of your own, or want none, add --set networkPolicy.enabled=false` }}
{{- end }}
{{- if $problems }}
{{- fail (join "\n" $problems) }}
{{- end }}
{{- end }}

{{/* Pods whose file omits a mode run without TLS on that port. Two steps from there would cut off peers or clients. */}}
{{- define "synod.checkFirstModes" -}}
{{- $tls := .Values.config.tls | default dict }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (include "synod.name" .) | dig "data" "pod-1.toml" "" }}
{{- $omitted := list }}
{{- if not (regexMatch `"tls"\."peers" = "\w` .) }}
{{- $omitted = append $omitted "peers" }}
{{- end }}
{{- if not (regexMatch `"tls"\."(clients|cert)" = "[^"]` .) }}
{{- $omitted = append $omitted "clients" }}
{{- end }}
{{- range $port := $omitted }}
{{- if not (has (include "synod.mode" (get $tls $port)) (list "off" "accept")) }}
{{- fail (printf "the running nodes use no TLS for %s, who would be cut off; first upgrade with --set config.tls.%s=accept, then follow \"Switching a running cluster\" in docs/how-to/secure.md" $port $port) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* A gateway without these flags wouldn't start, or would refuse its clients. The argument has gateway and config. */}}
{{- define "synod.checkGateway" -}}
{{- $flags := .gateway.flags }}
{{- if not (has "--allow-plaintext" $flags) }}
{{- if not (hasKey .gateway.env "KVREDIS_TLS_CERT") }}
{{- fail "gateways need KVREDIS_TLS_CERT and KVREDIS_TLS_KEY in gateway.env, or --allow-plaintext in gateway.flags" }}
{{- end }}
{{- if not (has "--allow-public-metrics" $flags) }}
{{- fail "the probes and metrics of gateways need no password; add --allow-public-metrics to gateway.flags, which serves them to everybody in networkPolicy.from" }}
{{- end }}
{{- $auth := .config.auth | default dict }}
{{- $hasUsers := or $auth.file $auth.token_file (hasKey .gateway.env "KVCTL_ENDPOINTS") }}
{{- if and (not $hasUsers) (not (has "--allow-anonymous" $flags)) }}
{{- fail "no node would check the passwords of Redis clients; to serve everybody who reaches a gateway, add --allow-anonymous to gateway.flags" }}
{{- end }}
{{- end }}
{{- end }}
