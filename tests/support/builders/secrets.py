"""A configuration and requests with a marker in each place for a secret.

A marker is a plain word, so meshd can recognize it only by its place. Only in a path does it have the form of a token.
Each one is different, so a failure names its source.
"""

from __future__ import annotations

import re
import stat
from pathlib import Path
from urllib.parse import quote

from meshd.masking import NAME_ENDINGS, NAME_PARTS

MARKER = re.compile(r"hush\w*")
HASH = "$2b$04$hushhashIYfTTkww05VOSN82uucof/DfMEaVaOU5xG/whB2kDsO2L"
NAMES = (
    *("access_token", "id_token", "password", "api_key", "apiKey", "client_secret", "X-Amz-Signature", "SAMLResponse"),
    *(f"my-{part}-x" for part in NAME_PARTS if part.isalpha()),
    *(f"my-{ending}" for ending in NAME_ENDINGS),
)
QUERIES = (
    *(f"page=2&{name}=hushquery{index}&last=1" for index, name in enumerate(NAMES)),
    "page=2&access%5Ftoken=hushescaped",
    "page=2&user[password]=hushnested",
    "page=2&user%5Bpass%5D=hushform",
    "page=2&Pass%77ord=hushletter",
    "page=2&webhook_url=hushwebhook",
    "page=2&variables=%7B%22password%22%3A%22hushjson%22%7D",
    'page=2&variables={"a":"b","password":"hushplainjson"}',
    "page=2;token=hushsemicolon",
    "page=2&next=%2Flogin%3Ftoken%3Dhushinner",
    "page=2&next=https://ann:hushuserinfo@shop.test/",
    "page=2&next=https%3A%2F%2Fann%3Ahushescapeduser%40shop.test",
    "page=2&t=eyJhbGciOiJub25lIn0.hushjwt.",
)
PATHS = (
    "/verify/eyJhbGciOiJub25lIn0.hushpathjwt.",
    "/cart;jsessionid=hushmatrix",
    "/cart;a=1;sid=hushsid/items?page=2",
    "/fetch/https://ann:hushpathuser@shop.test/a",
    "/feed/token=hushsegment/all",
    "/bot123456789:AAhushbotQkVxWmZpLrTyBnHcJdKfGsXqEw/sendMessage",
    "/services/T024BE7LD/B01J8ZK3Q/hushslackXq7Lm2ZpRtVwKbN",
    "/files/hushshareQxKvWmZpLrTyBn",
    "/calendar/hushfeedXq7Lm2Zp9Rt4VwKb.ics",
    "/reset-password/hush3f9a1c7e5b2d8f4a6c0e",
    "/reset/MQ/c7x2-hush4e1b9d3f7a5c2e8b6d/",
    "/resize/https%3A%2F%2Fshop.test%2Fa%3Fsig%3Dhushsigned",
    "/verify-email/hush5b2d8f4a6c0e3f9a1c7e",
    "/files/hushJpaJOYMiQuoae2jlaagu",
)
PUBLIC_PATHS = (
    "/orders/123e4567-e89b-12d3-a456-426614174000/items/1234567890123456",
    "/invite/1a2b3c4d-5e6f-4a1b-8c2d-3e4f5a6b7c8d",
    "/blog/2026-10-ways-to-reset-a-password-in-Django-5",
    "/assets/vendor-react-dom-BxK3a9Zq.js",
    "/shop/commit/3f9a1c7e5b2d8f4a6c0e3f9a1c7e5b2d8f4a6c0e",
    "/shop.v1.CheckoutService/ListOAuth2ClientsByUser",
    "/map;lat=48;lon=11",
    "/wiki/Szczebrzeszyn_Bydgoszcz",
    "/userProfile-123e4567-e89b-12d3-a456-426614174000/123E4567-E89B-12D3-A456-426614174000",
)
"""They look a little like secrets, and must stay searchable."""
HEADERS = {
    **{name.lower(): f"hushheader{index}" for index, name in enumerate(NAMES) if "_" not in name},
    "authorization": "Bearer hushbearer",
    "cookie": "theme=dark; a=hushcookie",
    "x-api-key": "hushquota",
    "referer": "https://ann:hushreferer@shop.test/a?token=hushrefererquery#access_token=hushfragment",
    # Only the policies below make these secret.
    "x-partner": "hushvalues",
    "x-customer": "hushentries",
}
REQUESTS = (
    *((f"/open?{query}", {"referer": f"http://shop.test/?{query}"}) for query in QUERIES),
    # With a key of its own, each is within the quota.
    *(
        (path, {"referer": f"http://shop.test{path}", "x-api-key": f"hushvisitor{index}"})
        for index, path in enumerate((*PUBLIC_PATHS, *PATHS))
    ),
    (f"/open?next={quote(PATHS[7], safe='')}", {"referer": f"http://shop.test/open?next={PATHS[9]}"}),
    (f"/moved{PATHS[7]}", {"referer": "http://shop.test/open?a=1#/hushanchorXq7Lm2ZpRtVwKbN"}),
    *((f"/{path}?token=hushtarget", HEADERS) for path in ("open", "partner", "list", "moved", "old", "a", "b", "c")),
    ("/admin", {"authorization": "Basic hushbasic"}),
    ("/partner", {"x-partner": "hushwrong"}),
    ("/list", {"x-customer": "hushwrongkey"}),
    ("/last?page=2", {}),
)
"""The targets and headers. The last request shows that an output is complete, and keeps what is no secret."""
LOG_FORMAT = (
    "%REQ(:PATH)% %PATH% %PATH(NQ)% %REQ_WITHOUT_QUERY(REFERER)% %PATH(WQ:ORIG_OR_PATH)% %REQ(REFERER)% %REQ(AUTHORIZATION)% %REQUEST_HEADER(COOKIE)% "
    "%REQ(X-NONE?X-API-KEY)% %REQ(X-API-KEY):6% %QUERY_PARAM(token)% %ENVIRONMENT(SHOP_TOKEN)% %RESP(LOCATION)% %RESP(SET-COOKIE)%"
)


def markers_in(text: str | bytes) -> set[str]:
    return set(MARKER.findall(text if isinstance(text, str) else text.decode("latin-1")))


def open_files_with_markers(directory: Path) -> dict[str, set[str]]:
    """The files that have a marker, and another mode than 600."""
    files = (path for path in directory.rglob("*") if path.is_file() and stat.S_IMODE(path.stat().st_mode) != 0o600)
    return {str(path): markers for path in files if (markers := markers_in(path.read_bytes()))}


def configuration(*, collector: int = 4318, logs: Path | None = None) -> str:
    """For a gateway in front of the service ``web``. ``logs``: a directory for access logs in each encoding."""
    text = (_SETTINGS + _RESOURCES + (_LOGS if logs else "")).replace("COLLECTOR", str(collector)).replace("HASH", HASH)
    return text.replace("FORMAT", LOG_FORMAT).replace("LOGS", str(logs or "/unused"))


_SETTINGS = """
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  mesh: |
    defaultConfig:
      proxyMetadata: {API_TOKEN: hushmetadata}
    extensionProviders:
    - name: spans
      opentelemetry:
        service: collector.test
        port: COLLECTOR
        http: {path: /v1/traces, headers: [{name: x-team, value: hushcollector}]}
    - name: login
      envoyExtAuthzHttp:
        service: collector.test
        port: COLLECTOR
        includeAdditionalHeadersInCheck: {x-token: hushauthorizer}
    - {name: text, envoyFileAccessLog: {path: LOGS/text.log, logFormat: {text: "FORMAT"}}}
    - {name: json, envoyFileAccessLog: {path: LOGS/json.log, logFormat: {labels: {}}}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: collector, namespace: istio-system}
spec:
  hosts: [collector.test]
  ports: [{number: COLLECTOR, name: http, protocol: HTTP}]
  resolution: STATIC
  endpoints: [{address: 127.0.0.1}]
"""
_LOGS = """
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: all, namespace: istio-system}
spec:
  accessLogging: [{providers: [{name: envoy}, {name: text}, {name: json}]}]
  tracing:
  - providers: [{name: spans}]
    randomSamplingPercentage: 100
    customTags:
      key: {header: {name: x-api-key}}
      variable: {environment: {name: SHOP_TOKEN}}
      from: {header: {name: referer, defaultValue: nowhere}}
      path: {formatter: {value: "%REQ(:PATH)%"}}
"""
_RESOURCES = """
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: door}
spec:
  selector: {istio: ingressgateway}
  servers: [{port: {number: 8080, name: http, protocol: HTTP}, hosts: ["*"]}]
---
apiVersion: v1
kind: Secret
metadata: {name: keys}
stringData: {entries: hushsecret}
---
apiVersion: meshd.dev/v1
kind: Password
metadata: {name: admin}
spec:
  selector: {matchLabels: {app: web}}
  to: [{operation: {paths: [/admin]}}]
  users: ["admin:HASH"]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web}
spec:
  hosts: [shop.test]
  gateways: [door]
  http:
  - match:
    - headers: {x-api-key: {exact: hushmatch}}
    - headers: {cookie: {regex: ".*a=hushregex.*"}}
    - queryParams: {token: {prefix: hushqueryparams}}
      withoutHeaders: {x-token: {exact: hushwithout}}
    route: [{destination: {host: web}}]
  - match: [{uri: {prefix: /moved}}]
    redirect: {uri: /open}
  - match: [{uri: {prefix: /old}}]
    rewrite: {uri: /open}
    route: [{destination: {host: web}}]
  - headers:
      request:
        set: {x-upstream-token: hushset, x-vendor: hushrandom0a1b2c3d4e5f6a7b, x-region: west}
        add: {x-login: Bearer hushadd}
      response: {add: {set-cookie: a=hushresponse}}
    route: [{destination: {host: web}}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{group: "", kind: Service, name: web}]
  rules:
  - matches: [{headers: [{name: x-token, value: hushgatewaymatch}], queryParams: [{name: key, value: hushgatewayquery}]}]
  - filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-token, value: hushmodifier}]}}]
---
apiVersion: meshd.dev/v1
kind: HeaderPolicy
metadata: {name: token, namespace: istio-system}
spec:
  selector: {matchLabels: {istio: ingressgateway}}
  rules:
  - match: [{headers: {x-secret: {exact: hushpolicymatch}}}, {queryParams: {token: {exact: hushpolicyquery}}}]
    headers: {request: {set: {x-matched: "yes"}}}
  # headers: {request: {set: {x-proxy-token: hushcomment}}}
  - headers: {request: {set: {x-proxy-token: hushpolicy}}}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: partners}
spec:
  selector: {matchLabels: {app: web}}
  rules:
  - to: [{operation: {paths: [/partner]}}]
    when: [{key: "request.headers[x-partner]", values: [hushvalues, "hushprefix*"], notValues: [hushnotvalues]}]
  - to: [{operation: {notPaths: [/partner]}}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: login}
spec:
  selector: {matchLabels: {app: web}}
  action: CUSTOM
  provider: {name: login}
  rules: [{when: [{key: "request.headers[x-check]", values: [hushcustom]}]}]
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: tokens}
spec:
  selector: {matchLabels: {app: web}}
  jwtRules: [{issuer: login.test, jwksUri: "http://127.0.0.1:COLLECTOR/keys?key=hushjwks", fromParams: [jwt]}]
---
apiVersion: meshd.dev/v1
kind: AccessList
metadata: {name: customers}
spec:
  selector: {matchLabels: {app: web}}
  action: ALLOW
  by: request.headers[x-customer]
  to: [{operation: {paths: [/list]}}]
  entries: [hushentries, "hushbegin*"]
---
apiVersion: meshd.dev/v1
kind: AccessList
metadata: {name: former}
spec:
  selector: {matchLabels: {app: web}}
  by: request.headers[x-customer]
  entries: [hushdenied]
---
apiVersion: meshd.dev/v1
kind: Quota
metadata: {name: plans}
spec:
  selector: {matchLabels: {app: web}}
  by: ["request.headers[x-api-key]"]
  amount: 4
  per: day
---
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: script}
spec:
  workloadSelector: {labels: {app: web}}
  configPatches:
  - applyTo: HTTP_FILTER
    match: {context: SIDECAR_INBOUND, listener: {filterChain: {filter: {name: envoy.filters.network.http_connection_manager}}}}
    patch:
      operation: INSERT_FIRST
      value:
        name: rbac
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC
          rules:
            action: DENY
            policies:
              one: {permissions: [{any: true}], principals: [{header: {name: x-banned, string_match: {exact: hushrbac}}}]}
  - applyTo: VIRTUAL_HOST
    match: {context: SIDECAR_INBOUND}
    patch:
      operation: MERGE
      value: {request_headers_to_add: [{header: {key: x-app-token, value: hushpatch}}]}
---
apiVersion: networking.istio.io/v1
kind: WorkloadGroup
metadata: {name: other}
spec:
  template: {}
  probe: {httpGet: {port: 80, path: "/health?token=hushprobepath", httpHeaders: [{name: authorization, value: hushprobe}]}}
"""
