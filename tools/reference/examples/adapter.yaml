# operate/python-filters.md
apiVersion: meshd.dev/v1
kind: Adapter
metadata: {name: tenants}
spec:
  selector: {matchLabels: {app: reviews}}
  file: tenants.py
  settings: {header: x-tenant}
