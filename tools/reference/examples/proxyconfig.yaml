# operate/settings.md#limits-logs-and-certificates-of-proxies
apiVersion: networking.istio.io/v1beta1
kind: ProxyConfig
metadata: {name: reviews}
spec:
  selector: {matchLabels: {app: reviews}}
  environmentVariables:
    MESHD_SIDECAR_LOG_LEVEL: debug
    MESHD_SIDECAR_LIMIT: max-head=96k
