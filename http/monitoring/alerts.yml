# Alert rules for Prometheus: name this file in `rule_files`. docs/monitoring.md explains the metrics.
groups:
  - name: ucrpc
    rules:
      - alert: UcrpcOverloaded
        expr: rate(ucrpc_dispatcher_busy_seconds_total[2m]) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: dispatcher {{ $labels.dispatcher }} has no time left. See /status."
      - alert: UcrpcRequestsWait
        expr: histogram_quantile(0.99, rate(ucrpc_server_call_wait_seconds_bucket[5m])) > 0.02
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: requests wait for their dispatcher. Look for handlers that block."
      - alert: UcrpcCallsFail
        expr: >
          sum without (code) (rate(ucrpc_server_calls_total{code!~"OK|ENOENT|EEXIST|EINVAL|ECANCELED|ABORTED|FAILED_PRECONDITION|OUT_OF_RANGE"}[5m]))
          / sum without (code) (rate(ucrpc_server_calls_total[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: more than 5 % of {{ $labels.service }}/{{ $labels.method }} fail."
      - alert: UcrpcAtItsLimit
        expr: rate(ucrpc_server_limited_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: calls are refused with ELIMIT."
      - alert: UcrpcPanics
        expr: increase(ucrpc_server_panicked_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a handler panicked. The log names it."
      - alert: UcrpcFallsBackToTcp
        expr: > # Remove this rule where TCP is expected. A reason's series begins with its first client.
          increase(ucrpc_fallbacks_total[15m]) > 0 or (ucrpc_fallbacks_total unless ucrpc_fallbacks_total offset 15m)
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: clients get TCP because of {{ $labels.reason }}. See /connections."
      - alert: UcrpcConnectionsStall
        expr: ucrpc_stalled_connections > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.reason }}."
      - alert: UcrpcShortOfDescriptors
        expr: process_open_fds / process_max_fds > 0.8 and on (job, instance) ucrpc_build_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: raise ulimit -n."
      - alert: UcrpcCertificateExpires
        expr: > # A certificate that was renewed within a day is short-lived on purpose.
          ucrpc_tls_certificate_expires_seconds - time() < 7 * 86400
          unless changes(ucrpc_tls_certificate_expires_seconds[1d]) > 0
          or ucrpc_tls_certificate_expires_seconds - time() < 600
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the certificate expires in {{ $value | humanizeDuration }}. Renew its files."
      - alert: UcrpcCertificateRenewalFails
        expr: ucrpc_tls_renewal_failing > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a new file for TLS cannot be used. The log names the file and the remedy."
      - alert: UcrpcRestarts
        expr: changes(process_start_time_seconds[30m]) > 2 and on (job, instance) ucrpc_build_info
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the process restarts again and again."
