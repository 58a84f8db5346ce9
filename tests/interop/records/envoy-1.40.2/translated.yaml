# Generated from the results of a real Envoy: see docs/develop/tests.md.
504 of a backend:
  input: dace6e7e8f293a3a
  lines: ['1 x 504 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:41547'}
'5xx: a 404':
  input: 45f88f4b415dfc6d
  lines: ['1 x 404 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:35551'}
'5xx: a 500 of a POST':
  input: db159217d1123469
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:35491'}
'5xx: a 503':
  input: ca4e0dceda8bf236
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:36337'}
'5xx: a POST without an answer in time':
  input: 2d47d3502e198201
  lines: ['1 x 504 ''upstream request timeout'' [UT] upstream_per_try_timeout tries=1 a#1']
  places: {a: '127.0.0.1:36361'}
'5xx: a reset of a GET':
  input: 939385fec70d4516
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:42497'}
'5xx: a reset of a POST':
  input: f07f4d3d99ddd722
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:44527'}
'5xx: another host each time':
  input: 48aab4b9f3e353fb
  lines: ['some x 503 [URX] via_upstream tries=3 host1#1 host2#2 host3#3']
  places: {a: '127.0.0.1:33359', b: '127.0.0.1:37267', c: '127.0.0.1:37683'}
'5xx: better in the end':
  input: df3e96fa196eab8e
  lines: ['1 x 200 [-] via_upstream tries=4 a#1 a#2 a#3 a#4']
  places: {a: '127.0.0.1:35157'}
'5xx: never better':
  input: 92bfecd9e8b79fbc
  lines: ['1 x 503 [URX] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:36531'}
'5xx: resets without end':
  input: 7c1df57c7ce4fb89
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. retried and the latest reset reason: connection termination'' [UC,URX] upstream_reset_before_response_started{connection_termination tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:37027'}
80 to 20, and half of the 80 are ill:
  input: ce9362b3ea96a58c
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:44021', b: '127.0.0.1:43181', c: '127.0.0.1:40209', d: '127.0.0.1:40371'}
  shares: {a: 295, b: 0, c: 53, d: 52}
HEAD:
  input: 20c85e34f27a666d
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:36775'}
'HTTP/2: a reset':
  input: f35ef92ed1dd2c6e
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:45805'}
'HTTP/2: a reset after the answer has begun':
  input: dbf25e69e14aaa9c
  lines: ['1 x no answer [UR] upstream_reset_after_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:39111'}
'HTTP/2: a reset that stays':
  input: 9b65dcaa64f987d7
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote reset'' [UR] upstream_reset_before_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:36261'}
'HTTP/2: resets are gateway errors':
  input: 88382085f5dc0222
  lines: ['18 x 200 [-] via_upstream tries=1 b#1; 2 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote reset'' [UR] upstream_reset_before_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:42925', b: '127.0.0.1:43943'}
Maglev:
  input: 6ee70fee67698bee
  lines: ['1 x 0: 200 [-] via_upstream tries=1 e#1; 1 x 10: 200 [-] via_upstream tries=1 e#1; 1 x 11: 200 [-] via_upstream tries=1 b#1; 1 x 12: 200 [-] via_upstream tries=1 c#1; 1 x 13: 200 [-] via_upstream tries=1 a#1; 1 x 14: 200 [-] via_upstream tries=1 d#1; 1 x 15: 200 [-] via_upstream tries=1 b#1; 1 x 16: 200 [-] via_upstream tries=1 a#1; 1 x 17: 200 [-] via_upstream tries=1 a#1; 1 x 18: 200 [-] via_upstream tries=1 e#1; 1 x 19: 200 [-] via_upstream tries=1 a#1; 1 x 1: 200 [-] via_upstream tries=1 b#1; 1 x 20: 200 [-] via_upstream tries=1 c#1; 1 x 21: 200 [-] via_upstream tries=1 b#1; 1 x 22: 200 [-] via_upstream tries=1 e#1; 1 x 23: 200 [-] via_upstream tries=1 a#1; 1 x 2: 200 [-] via_upstream tries=1 a#1; 1 x 3: 200 [-] via_upstream tries=1 b#1; 1 x 4: 200 [-] via_upstream tries=1 d#1; 1 x 5: 200 [-] via_upstream tries=1 b#1; 1 x 6: 200 [-] via_upstream tries=1 b#1; 1 x 7: 200 [-] via_upstream tries=1 d#1; 1 x 8: 200 [-] via_upstream tries=1 a#1; 1 x 9: 200 [-] via_upstream tries=1 d#1']
  places: {a: '127.0.0.1:42255', b: '127.0.0.1:45527', c: '127.0.0.1:44711', d: '127.0.0.1:44121', e: '127.0.0.1:38603'}
'Maglev: keys in two places':
  input: d58859c8f400d5f7
  lines: ['1 x 0: 200 [-] via_upstream tries=1 d#1; 1 x 10: 200 [-] via_upstream tries=1 d#1; 1 x 11: 200 [-] via_upstream tries=1 d#1; 1 x 12: 200 [-] via_upstream tries=1 d#1; 1 x 13: 200 [-] via_upstream tries=1 d#1; 1 x 14: 200 [-] via_upstream tries=1 d#1; 1 x 15: 200 [-] via_upstream tries=1 d#1; 1 x 16: 200 [-] via_upstream tries=1 d#1; 1 x 17: 200 [-] via_upstream tries=1 d#1; 1 x 18: 200 [-] via_upstream tries=1 b#1; 1 x 19: 200 [-] via_upstream tries=1 d#1; 1 x 1: 200 [-] via_upstream tries=1 b#1; 1 x 20: 200 [-] via_upstream tries=1 c#1; 1 x 21: 200 [-] via_upstream tries=1 c#1; 1 x 22: 200 [-] via_upstream tries=1 d#1; 1 x 23: 200 [-] via_upstream tries=1 d#1; 1 x 2: 200 [-] via_upstream tries=1 d#1; 1 x 3: 200 [-] via_upstream tries=1 d#1; 1 x 4: 200 [-] via_upstream tries=1 c#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 d#1; 1 x 7: 200 [-] via_upstream tries=1 d#1; 1 x 8: 200 [-] via_upstream tries=1 d#1; 1 x 9: 200 [-] via_upstream tries=1 c#1']
  places: {a: '127.0.0.1:46631', b: '127.0.0.1:45159', c: '127.0.0.1:36717', d: '127.0.0.1:37615', e: '127.0.0.1:44061'}
'Maglev: keys when half of the near hosts are ill':
  input: 2f62838fa23c0a03
  lines: [prelude, '1 x 0: 200 [-] via_upstream tries=1 a#1; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 200 [-] via_upstream tries=1 a#1; 1 x 12: 200 [-] via_upstream tries=1 c#1; 1 x 13: 200 [-] via_upstream tries=1 a#1; 1 x 14: 200 [-] via_upstream tries=1 a#1; 1 x 15: 200 [-] via_upstream tries=1 a#1; 1 x 16: 200 [-] via_upstream tries=1 a#1; 1 x 17: 200 [-] via_upstream tries=1 a#1; 1 x 18: 200 [-] via_upstream tries=1 a#1; 1 x 19: 200 [-] via_upstream tries=1 a#1; 1 x 1: 200 [-] via_upstream tries=1 a#1; 1 x 20: 200 [-] via_upstream tries=1 a#1; 1 x 21: 200 [-] via_upstream tries=1 d#1; 1 x 22: 200 [-] via_upstream tries=1 a#1; 1 x 23: 200 [-] via_upstream tries=1 a#1; 1 x 24: 200 [-] via_upstream tries=1 a#1; 1 x 25: 200 [-] via_upstream tries=1 a#1; 1 x 26: 200 [-] via_upstream tries=1 a#1; 1 x 27: 200 [-] via_upstream tries=1 a#1; 1 x 28: 200 [-] via_upstream tries=1 a#1; 1 x 29: 200 [-] via_upstream tries=1 a#1; 1 x 2: 200 [-] via_upstream tries=1 a#1; 1 x 30: 200 [-] via_upstream tries=1 a#1; 1 x 31: 200 [-] via_upstream tries=1 d#1; 1 x 32: 200 [-] via_upstream tries=1 a#1; 1 x 33: 200 [-] via_upstream tries=1 a#1; 1 x 34: 200 [-] via_upstream tries=1 a#1; 1 x 35: 200 [-] via_upstream tries=1 a#1; 1 x 36: 200 [-] via_upstream tries=1 a#1; 1 x 37: 200 [-] via_upstream tries=1 a#1; 1 x 38: 200 [-] via_upstream tries=1 c#1; 1 x 39: 200 [-] via_upstream tries=1 c#1; 1 x 3: 200 [-] via_upstream tries=1 c#1; 1 x 4: 200 [-] via_upstream tries=1 a#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 a#1; 1 x 7: 200 [-] via_upstream tries=1 a#1; 1 x 8: 200 [-] via_upstream tries=1 a#1; 1 x 9: 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:38363', b: '127.0.0.1:35555', c: '127.0.0.1:36593', d: '127.0.0.1:33859', e: '127.0.0.1:38853'}
PUT:
  input: cf3c16c6cd93260c
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:39875'}
a body that is sent again:
  input: a8bfa7a703498bdd
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 content-length=None a#2 content-length=None']
  places: {a: '127.0.0.1:46843'}
a body that is too large to be kept:
  input: b9e6bd497bc8749c
  lines: ['1 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:34135'}
a budget of half the calls:
  input: 40c74cba9e91251a
  lines: ['2 x 503 [UO] via_upstream tries=1 a#1; 1 x 503 [UO] via_upstream tries=2 a#1 a#2; 1 x 503 [URX] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:35813'}
a caller that Istio does not let speak:
  input: c0727ca60bb9aabb
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:43949'}
a caller that wants 204 for a timeout:
  input: 7482b727eca5db77
  lines: ['1 x 204 '''' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:42013'}
a caller that wants fewer tries:
  input: 42ba0f01d81a0ac5
  lines: ['1 x 503 [URX] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:46443'}
a caller that wants more tries:
  input: bfc8e571d06622ba
  lines: ['1 x 503 [URX] via_upstream tries=5 a#1 a#2 a#3 a#4 a#5']
  places: {a: '127.0.0.1:43177'}
a caller that wants no retries:
  input: f821812c1c76bfd5
  lines: ['1 x 503 [URX] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:41361'}
a caller whose timeout is no number:
  input: 2ae5b0d4fa351f90
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:42903'}
a caller without a timeout:
  input: e7de2ec33103925c
  lines: ['1 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:44779'}
a caller's codes among the route's:
  input: 94feed24a47c2672
  lines: ['1 x 200 [-] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:35405'}
a caller's own gRPC retries:
  input: 1f828ae6df7a7759
  lines: ['1 x 200/0 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:38395'}
a caller's own headers to try again for:
  input: 25ba99db5e70d701
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:45349'}
a caller's own retries:
  input: 6956257c08b32230
  lines: ['1 x 200 [-] via_upstream tries=4 a#1 x-envoy-retry-on=None x-envoy-max-retries=None a#2 x-envoy-retry-on=None x-envoy-max-retries=None a#3 x-envoy-retry-on=None x-envoy-max-retries=None a#4 x-envoy-retry-on=None x-envoy-max-retries=None']
  places: {a: '127.0.0.1:41845'}
a caller's own retries without a policy:
  input: b3e9890158531d07
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:43613'}
a caller's own status codes:
  input: ca00e80fb2e66174
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:38195'}
a caller's own time for a try:
  input: 099340c924e852ee
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:43435'}
a caller's own timeout:
  input: 6cfcec1ada693ba9
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:33143'}
a caller's time for a try that is longer than the timeout:
  input: 34ecab9fda706de0
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1 x-envoy-expected-rq-timeout-ms=200']
  places: {a: '127.0.0.1:43699'}
a caller's unknown words:
  input: bd0f744a4a053195
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:37661'}
a connection for each call:
  input: 00c5472502ef1880
  lines: ['4 x 200 [-] via_upstream tries=1 a#1', 4 connections to a]
  places: {a: '127.0.0.1:43551'}
a connection that its server was closing:
  input: db55b6d1ee6da95a
  lines: ['1 x 200 [-] via_upstream tries=1 a#1', '1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1', '1 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:35127'}
a copy:
  input: c22dc7df5474ecd2
  lines: ['3 x 200 [-] via_upstream tries=1 a#1 host=a-copy.test x-envoy-internal=None x-envoy-expected-rq-timeout-ms=None copy#1 host=a-copy.test x-envoy-internal=true x-envoy-expected-rq-timeout-ms=None']
  places: {a: '127.0.0.1:40197', copy: '127.0.0.1:41997'}
a copy by HTTP/2:
  input: 2af93b487544feca
  lines: ['2 x 200 [-] via_upstream tries=1 a#1 host=a-copy-by-http-2.test x-envoy-internal=None x-envoy-expected-rq-timeout-ms=None copy#1 host=a-copy-by-http-2.test x-envoy-internal=true x-envoy-expected-rq-timeout-ms=None']
  places: {a: '127.0.0.1:40849', copy: '127.0.0.1:46061'}
a copy for nobody:
  input: 7ffe6a4d9cd91431
  lines: ['3 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:41207', copy: '127.0.0.1:38559'}
a copy is not sent again:
  input: 6e274e88438e3ea0
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 copy#1']
  places: {a: '127.0.0.1:44049', copy: '127.0.0.1:43871'}
a copy of a body:
  input: 9cd4856921a8d5fd
  lines: ['2 x 200 [-] via_upstream tries=1 a#1 content-length=None copy#1 content-length=None']
  places: {a: '127.0.0.1:33577', copy: '127.0.0.1:45643'}
a copy of a call for which all are ejected:
  input: 97df084e81e8a52b
  lines: ['2 x 500 [-] via_upstream tries=1 a#1 copy#1', '1 x 503 ''no healthy upstream'' [UH] no_healthy_upstream tries=1']
  places: {a: '127.0.0.1:41739', copy: '127.0.0.1:35411'}
a copy of a call that has no room:
  input: 763f6283ecc21185
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 copy#1; 1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1 copy#1']
  places: {a: '127.0.0.1:35217', copy: '127.0.0.1:34737'}
a copy of a call that is tried again:
  input: 48f2b2845ccfe643
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2 copy#1']
  places: {a: '127.0.0.1:34751', copy: '127.0.0.1:39923'}
a copy of a call to nobody:
  input: e329834825981b6b
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. retried and the latest reset reason: remote connection failure'' [UF,URX] upstream_reset_before_response_started{remote_connection_failure tries=3 copy#1']
  places: {a: '127.0.0.1:56573', copy: '127.0.0.1:34521'}
a copy of a gRPC call:
  input: 715764133541c751
  lines: ['2 x 200/0 [-] via_upstream tries=1 a#1 host=a-copy-of-a-grpc-call.test x-envoy-internal=None x-envoy-expected-rq-timeout-ms=None copy#1 host=a-copy-of-a-grpc-call.test x-envoy-internal=true x-envoy-expected-rq-timeout-ms=None']
  places: {a: '127.0.0.1:40885', copy: '127.0.0.1:36619'}
a copy of a rewritten call:
  input: 5551e3225c4ad977
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 host=shop x-envoy-original-path=/old/x copy#1 host=shop x-envoy-original-path=/old/x']
  places: {a: '127.0.0.1:34829', copy: '127.0.0.1:45885'}
a copy of half the calls:
  input: 0623d05817baadaa
  lines: ['some x 200 [-] via_upstream tries=1 any#1; some x 200 [-] via_upstream tries=1 any#1 any#1']
  places: {a: '127.0.0.1:39167', copy: '127.0.0.1:38897'}
  shares: {a: 400, copy: 190}
a copy of no call:
  input: b7a9772d091b9a28
  lines: ['5 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:44457', copy: '127.0.0.1:38513'}
a copy that fails:
  input: 87431ed3720fe469
  lines: ['3 x 200 [-] via_upstream tries=1 a#1 copy#1']
  places: {a: '127.0.0.1:45563', copy: '127.0.0.1:37983'}
a copy that is reset:
  input: 4ee0cfc30511ccb9
  lines: ['3 x 200 [-] via_upstream tries=1 a#1 copy#1']
  places: {a: '127.0.0.1:38467', copy: '127.0.0.1:39369'}
a copy, and a timeout:
  input: b4244819386d936b
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 host=a-copy-and-a-timeout.test x-envoy-internal=None x-envoy-expected-rq-timeout-ms=3000 copy#1 host=a-copy-and-a-timeout.test x-envoy-internal=true x-envoy-expected-rq-timeout-ms=3000']
  places: {a: '127.0.0.1:34909', copy: '127.0.0.1:35169'}
a delay before an abort:
  input: a14725fb09666185
  lines: ['1 x 500 ''fault filter abort'' [DI,FI] fault_filter_abort tries=0']
  places: {a: '127.0.0.1:36351'}
a delay, and a timeout that is shorter:
  input: b667daa927ad4bba
  lines: ['1 x 200 [DI] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:34713'}
a gRPC call to nobody:
  input: ed626f8cef04f664
  lines: ['1 x 200/14 '''' [UF,URX] upstream_reset_before_response_started{remote_connection_failure tries=3']
  places: {a: '127.0.0.1:34809'}
a gRPC call's own time:
  input: 9ead69cf20713764
  lines: ['1 x 200/4 '''' [-] max_duration_timeout tries=1 a#1']
  places: {a: '127.0.0.1:40829'}
a gRPC call's own time, and a longer timeout:
  input: 5cf2922dc36aa4a1
  lines: ['1 x 200/4 '''' [-] max_duration_timeout tries=1 a#1 grpc-timeout=200m']
  places: {a: '127.0.0.1:45565'}
a gRPC call's own time, and a shorter timeout:
  input: 42fdfb6d87e31bb1
  lines: ['1 x 200/4 '''' [-] max_duration_timeout tries=1 a#1 grpc-timeout=200m']
  places: {a: '127.0.0.1:36773'}
a gRPC call's own time, heard in time:
  input: 6d54770631d5ee81
  lines: ['1 x 200/0 [-] via_upstream tries=1 a#1 grpc-timeout=2000m x-envoy-expected-rq-timeout-ms=None']
  places: {a: '127.0.0.1:36063'}
a host comes back:
  input: 22f592afbe09fd3b
  lines: ['7 x 200 [-] via_upstream tries=1 b#1; 3 x 500 [-] via_upstream tries=1 a#1', '10 x 200 [-] via_upstream tries=1 b#1', '5 x 200 [-] via_upstream tries=1 a#1; 5 x 200 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:36475', b: '127.0.0.1:37947'}
a key's host fails, and another is asked:
  input: f5c41e132aae67a9
  lines: ['1 x 0: 200 [-] via_upstream tries=1 d#1; 1 x 10: 200 [-] via_upstream tries=1 e#1; 1 x 11: 200 [-] via_upstream tries=2 b#1 d#2; 1 x 12: 200 [-] via_upstream tries=2 b#1 e#2; 1 x 13: 200 [-] via_upstream tries=1 d#1; 1 x 14: 200 [-] via_upstream tries=2 c#1 d#2; 1 x 15: 200 [-] via_upstream tries=1 e#1; 1 x 16: 200 [-] via_upstream tries=1 e#1; 1 x 17: 200 [-] via_upstream tries=1 a#1; 1 x 18: 200 [-] via_upstream tries=1 a#1; 1 x 19: 200 [-] via_upstream tries=1 d#1; 1 x 1: 200 [-] via_upstream tries=1 e#1; 1 x 20: 200 [-] via_upstream tries=3 c#1 b#2 d#3; 1 x 21: 200 [-] via_upstream tries=2 b#1 d#2; 1 x 22: 200 [-] via_upstream tries=1 a#1; 1 x 23: 200 [-] via_upstream tries=2 c#1 a#2; 1 x 2: 200 [-] via_upstream tries=1 a#1; 1 x 3: 200 [-] via_upstream tries=1 a#1; 1 x 4: 200 [-] via_upstream tries=1 a#1; 1 x 5: 200 [-] via_upstream tries=1 d#1; 1 x 6: 200 [-] via_upstream tries=1 a#1; 1 x 7: 200 [-] via_upstream tries=2 c#1 a#2; 1 x 8: 200 [-] via_upstream tries=1 e#1; 1 x 9: 200 [-] via_upstream tries=1 d#1']
  places: {a: '127.0.0.1:34537', b: '127.0.0.1:35213', c: '127.0.0.1:36009', d: '127.0.0.1:37991', e: '127.0.0.1:40795'}
a limit lets the next one in:
  input: 8a267ee92ae1f42e
  lines: ['1 x 200 [-] via_upstream tries=1 a#1; 1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1', '1 x 200 [-] via_upstream tries=1 a#1; 1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1']
  places: {a: '127.0.0.1:33087'}
a query parameter:
  input: fda51345590e08f5
  lines: ['1 x 0: 200 [-] via_upstream tries=1 e#1; 1 x 10: 200 [-] via_upstream tries=1 b#1; 1 x 11: 200 [-] via_upstream tries=1 d#1; 1 x 12: 200 [-] via_upstream tries=1 b#1; 1 x 13: 200 [-] via_upstream tries=1 e#1; 1 x 14: 200 [-] via_upstream tries=1 e#1; 1 x 15: 200 [-] via_upstream tries=1 c#1; 1 x 1: 200 [-] via_upstream tries=1 d#1; 1 x 2: 200 [-] via_upstream tries=1 d#1; 1 x 3: 200 [-] via_upstream tries=1 d#1; 1 x 4: 200 [-] via_upstream tries=1 d#1; 1 x 5: 200 [-] via_upstream tries=1 d#1; 1 x 6: 200 [-] via_upstream tries=1 d#1; 1 x 7: 200 [-] via_upstream tries=1 a#1; 1 x 8: 200 [-] via_upstream tries=1 e#1; 1 x 9: 200 [-] via_upstream tries=1 c#1']
  places: {a: '127.0.0.1:42195', b: '127.0.0.1:37407', c: '127.0.0.1:38143', d: '127.0.0.1:45087', e: '127.0.0.1:42095'}
a rate limit's answer stays:
  input: f90135f0752f50a0
  lines: ['1 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:34095'}
a rate limit's answer, when asked for:
  input: e2c78f7d588b84ee
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:36937'}
a redirect is an answer:
  input: eee0210e68c59727
  lines: ['1 x 302 location=/x [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:34043'}
a ring:
  input: 6b15c453b19b5c41
  lines: ['1 x 0: 200 [-] via_upstream tries=1 e#1; 1 x 10: 200 [-] via_upstream tries=1 d#1; 1 x 11: 200 [-] via_upstream tries=1 e#1; 1 x 12: 200 [-] via_upstream tries=1 e#1; 1 x 13: 200 [-] via_upstream tries=1 b#1; 1 x 14: 200 [-] via_upstream tries=1 c#1; 1 x 15: 200 [-] via_upstream tries=1 e#1; 1 x 16: 200 [-] via_upstream tries=1 a#1; 1 x 17: 200 [-] via_upstream tries=1 a#1; 1 x 18: 200 [-] via_upstream tries=1 e#1; 1 x 19: 200 [-] via_upstream tries=1 b#1; 1 x 1: 200 [-] via_upstream tries=1 c#1; 1 x 20: 200 [-] via_upstream tries=1 c#1; 1 x 21: 200 [-] via_upstream tries=1 c#1; 1 x 22: 200 [-] via_upstream tries=1 e#1; 1 x 23: 200 [-] via_upstream tries=1 a#1; 1 x 2: 200 [-] via_upstream tries=1 c#1; 1 x 3: 200 [-] via_upstream tries=1 c#1; 1 x 4: 200 [-] via_upstream tries=1 a#1; 1 x 5: 200 [-] via_upstream tries=1 e#1; 1 x 6: 200 [-] via_upstream tries=1 a#1; 1 x 7: 200 [-] via_upstream tries=1 c#1; 1 x 8: 200 [-] via_upstream tries=1 c#1; 1 x 9: 200 [-] via_upstream tries=1 c#1']
  places: {a: '127.0.0.1:38063', b: '127.0.0.1:34645', c: '127.0.0.1:43423', d: '127.0.0.1:40303', e: '127.0.0.1:41567'}
a slow answer in time:
  input: d4345932e46a8a80
  lines: ['1 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:40817'}
a slow copy:
  input: f4d1316ac1e3173a
  lines: ['3 x 200 [-] via_upstream tries=1 a#1 copy#1']
  places: {a: '127.0.0.1:43525', copy: '127.0.0.1:43823'}
a status code among words:
  input: cfa88964e8cdb873
  lines: ['1 x 200 [-] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:33471'}
a status code by itself:
  input: 315917800e5c156f
  lines: ['1 x 200 [-] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:46843'}
a timeout:
  input: df184ffe8c26106a
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:33941'}
a timeout after the answer has begun:
  input: bb72a5a4991120c2
  lines: ['1 x no answer [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:45119'}
a timeout of a gRPC call:
  input: 986702c1415b80bf
  lines: ['1 x 200/14 '''' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:46089'}
a timeout of all tries together:
  input: 3dbf61554edecd86
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:42073'}
a timeout while waiting to try again:
  input: 69a743ffc0a21fa3
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1 x-envoy-expected-rq-timeout-ms=300']
  places: {a: '127.0.0.1:42589'}
a try that is as long as the timeout:
  input: 3f336f66eccbdc86
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:44647'}
a try that nobody makes again:
  input: d1e772e4f507aa90
  lines: ['1 x 504 ''upstream request timeout'' [UT] upstream_per_try_timeout tries=1 a#1']
  places: {a: '127.0.0.1:33879'}
a try without an answer in time:
  input: d8242cb1c8cea08b
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:42651'}
all to none:
  input: c374be295b2ecb38
  lines: ['40 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:37457', new: '127.0.0.1:33915'}
all words of Envoy:
  input: 815d8dc8615e335e
  lines: ['1 x 200 [-] via_upstream tries=4 a#1 a#2 a#3 a#4']
  places: {a: '127.0.0.1:39521'}
an abort:
  input: a140848a69c6edc9
  lines: ['1 x 418 ''fault filter abort'' [FI] fault_filter_abort tries=0']
  places: {a: '127.0.0.1:41367'}
an abort is not copied:
  input: cfb9cf468cf0c06b
  lines: ['1 x 503 ''fault filter abort'' [FI] fault_filter_abort tries=0']
  places: {a: '127.0.0.1:36299', copy: '127.0.0.1:44673'}
an abort is not tried again:
  input: 4488b7c53560a918
  lines: ['1 x 503 ''fault filter abort'' [FI] fault_filter_abort tries=0']
  places: {a: '127.0.0.1:40327'}
an abort of a gRPC call:
  input: 535526da758d6608
  lines: ['1 x 200/14 '''' [FI] fault_filter_abort tries=0']
  places: {a: '127.0.0.1:34085'}
an answer before the end of a body:
  input: ce54db78f4c5cbf3
  lines: ['1 x 413 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:39567'}
an ejection between two tries:
  input: d192b8bf79f2ea15
  lines: ['some x 200 [-] via_upstream tries=1 host1#1; some x 200 [-] via_upstream tries=2 host1#1 host2#2']
  places: {a: '127.0.0.1:41161', b: '127.0.0.1:37261'}
an old connection ends its call:
  input: 39ad5710bd19caf2
  lines: ['2 x 200 [-] via_upstream tries=1 a#1', 2 connections to a]
  places: {a: '127.0.0.1:40141'}
both hosts have failed already:
  input: 4297b4a27278bd7f
  lines: ['some x 503 [URX] via_upstream tries=5 host1#1 host2#2 host2#3 host2#4 host2#5']
  places: {a: '127.0.0.1:45621', b: '127.0.0.1:40451'}
by default a 500 is an answer:
  input: 3f4199c822b95ea6
  lines: ['1 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:36961'}
by default a 503 is an answer:
  input: 7ea24cc3698300a9
  lines: ['1 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:33845'}
by default a gRPC call that is CANCELLED:
  input: 6cde5233db0f3dcf
  lines: ['1 x 200/1 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:33449'}
by default a gRPC call that is INTERNAL:
  input: 4b396f16d07ee696
  lines: ['1 x 200/13 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:33787'}
by default a gRPC call that is UNAVAILABLE:
  input: 4aae74e0579e9bfa
  lines: ['1 x 200/14 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:40583'}
by default a gRPC call that is UNAVAILABLE at its end:
  input: 95c8e9fc84cf4480
  lines: ['1 x 200/14 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:37081'}
by default a refused connection is tried again:
  input: c29239dd9915a426
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. retried and the latest reset reason: remote connection failure'' [UF,URX] upstream_reset_before_response_started{remote_connection_failure tries=3']
  places: {a: '127.0.0.1:55697'}
by default a refused connection leads elsewhere:
  input: dc04ceb3a6801029
  lines: ['some x 200 [-] via_upstream tries=1 host1#1; some x 200 [-] via_upstream tries=2 host1#2']
  places: {a: '127.0.0.1:35363', b: '127.0.0.1:45183', c: '127.0.0.1:40945'}
by default a reset is a failure:
  input: f6bfd5aafe9a96eb
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:43281'}
'connect-failure: a reset':
  input: 9fd6eb02868ebff8
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:45181'}
errors of calls that were under way:
  input: 37408acf8f8536e8
  lines: ['6 x 200 [-] via_upstream tries=1 b#1; 6 x 500 [-] via_upstream tries=1 a#1', '6 x 200 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:34759', b: '127.0.0.1:36533'}
failover to a region:
  input: 36d2b8d8a950c422
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:35975', b: '127.0.0.1:41041', c: '127.0.0.1:41717'}
  shares: {a: 0, c: 400}
gRPC statuses at the end do not:
  input: 975c79837a7086ae
  lines: ['6 x 200/0 [-] via_upstream tries=1 b#1; 6 x 200/14 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:35211', b: '127.0.0.1:34891'}
'gRPC: 5xx heeds no gRPC status':
  input: 2e9b2962c4b46974
  lines: ['1 x 200/14 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:43851'}
'gRPC: a reset':
  input: 581d8df6779f1800
  lines: ['1 x 200/14 '''' [UR] upstream_reset_before_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:34973'}
'gRPC: an HTTP status':
  input: 84739eb5e6140f4f
  lines: ['1 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:43835'}
'gRPC: tries without an answer in time':
  input: e54e4aac79fcf9bc
  lines: ['1 x 200/14 '''' [UT] upstream_per_try_timeout tries=1 a#1']
  places: {a: '127.0.0.1:44917'}
'gRPC: what a backend is told of the timeout':
  input: 9d2cccac806a2a8a
  lines: ['1 x 200/0 [-] via_upstream tries=1 a#1 grpc-timeout=None x-envoy-expected-rq-timeout-ms=3000']
  places: {a: '127.0.0.1:39055'}
'gateway errors: 500 is none':
  input: 9a454d8fc2f56dcf
  lines: ['10 x 200 [-] via_upstream tries=1 b#1; 10 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:33427', b: '127.0.0.1:45863'}
'gateway errors: timeouts':
  input: e379f3220d5cb248
  lines: ['6 x 200 [-] via_upstream tries=1 b#1; 2 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:41893', b: '127.0.0.1:37797'}
'gateway-error: 502 and 504':
  input: 9e43a4bc9b848ca7
  lines: ['1 x 200 [-] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:42035'}
'gateway-error: a 500':
  input: 2e3d8c19c18f395a
  lines: ['1 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:33193'}
'gateway-error: a reset':
  input: 6d5c852d8a79a887
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:43837'}
half are healthy, which is enough:
  input: 06c657b10eb47c50
  lines: ['7 x 200 [-] via_upstream tries=1 b#1; 3 x 500 [-] via_upstream tries=1 a#1', '10 x 200 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:41287', b: '127.0.0.1:43973'}
half of the near ones are ill:
  input: f245fb16b6fab7ba
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:39595', b: '127.0.0.1:36737', c: '127.0.0.1:41131', d: '127.0.0.1:36587'}
  shares: {a: 283, b: 0, c: 58, d: 59}
hosts that have failed may be asked again:
  input: 6c008d3a6271435b
  lines: ['some x 503 [URX] via_upstream tries=4 host1#1 host2#2 host1#3 host2#4']
  places: {a: '127.0.0.1:41375', b: '127.0.0.1:44727'}
internal:
  input: 976fc02d04298d96
  lines: ['1 x 200/0 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:39723'}
'internal: never better':
  input: e1d42b858256f7e3
  lines: ['1 x 200/13 [URX] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:37253'}
keys stay near:
  input: f75431241ad14299
  lines: ['1 x 0: 200 [-] via_upstream tries=1 a#1; 1 x 10: 200 [-] via_upstream tries=1 b#1; 1 x 11: 200 [-] via_upstream tries=1 b#1; 1 x 12: 200 [-] via_upstream tries=1 e#1; 1 x 13: 200 [-] via_upstream tries=1 b#1; 1 x 14: 200 [-] via_upstream tries=1 b#1; 1 x 15: 200 [-] via_upstream tries=1 e#1; 1 x 16: 200 [-] via_upstream tries=1 a#1; 1 x 17: 200 [-] via_upstream tries=1 b#1; 1 x 18: 200 [-] via_upstream tries=1 b#1; 1 x 19: 200 [-] via_upstream tries=1 a#1; 1 x 1: 200 [-] via_upstream tries=1 e#1; 1 x 20: 200 [-] via_upstream tries=1 a#1; 1 x 21: 200 [-] via_upstream tries=1 e#1; 1 x 22: 200 [-] via_upstream tries=1 b#1; 1 x 23: 200 [-] via_upstream tries=1 b#1; 1 x 2: 200 [-] via_upstream tries=1 b#1; 1 x 3: 200 [-] via_upstream tries=1 b#1; 1 x 4: 200 [-] via_upstream tries=1 b#1; 1 x 5: 200 [-] via_upstream tries=1 b#1; 1 x 6: 200 [-] via_upstream tries=1 a#1; 1 x 7: 200 [-] via_upstream tries=1 b#1; 1 x 8: 200 [-] via_upstream tries=1 a#1; 1 x 9: 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:42733', b: '127.0.0.1:44163', c: '127.0.0.1:41003', d: '127.0.0.1:46281', e: '127.0.0.1:41995'}
keys when few are well:
  input: 11d463e4973da7fa
  lines: ['1 x 0: 500 [-] via_upstream tries=1 c#1; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 500 [-] via_upstream tries=1 c#1; 1 x 12: 200 [-] via_upstream tries=1 a#1; 1 x 13: 500 [-] via_upstream tries=1 b#1; 1 x 14: 500 [-] via_upstream tries=1 c#1; 1 x 15: 200 [-] via_upstream tries=1 a#1; 1 x 16: 500 [-] via_upstream tries=1 d#1; 1 x 17: 200 [-] via_upstream tries=1 a#1; 1 x 18: 200 [-] via_upstream tries=1 a#1; 1 x 19: 500 [-] via_upstream tries=1 d#1; 1 x 1: 200 [-] via_upstream tries=1 a#1; 1 x 20: 200 [-] via_upstream tries=1 e#1; 1 x 21: 500 [-] via_upstream tries=1 c#1; 1 x 22: 500 [-] via_upstream tries=1 d#1; 1 x 23: 200 [-] via_upstream tries=1 e#1; 1 x 24: 200 [-] via_upstream tries=1 e#1; 1 x 25: 500 [-] via_upstream tries=1 d#1; 1 x 26: 500 [-] via_upstream tries=1 c#1; 1 x 27: 500 [-] via_upstream tries=1 b#1; 1 x 28: 200 [-] via_upstream tries=1 a#1; 1 x 29: 200 [-] via_upstream tries=1 e#1; 1 x 2: 500 [-] via_upstream tries=1 b#1; 1 x 30: 500 [-] via_upstream tries=1 c#1; 1 x 31: 200 [-] via_upstream tries=1 a#1; 1 x 32: 200 [-] via_upstream tries=1 a#1; 1 x 33: 200 [-] via_upstream tries=1 e#1; 1 x 34: 200 [-] via_upstream tries=1 e#1; 1 x 35: 200 [-] via_upstream tries=1 e#1; 1 x 36: 500 [-] via_upstream tries=1 c#1; 1 x 37: 200 [-] via_upstream tries=1 a#1; 1 x 38: 500 [-] via_upstream tries=1 c#1; 1 x 39: 500 [-] via_upstream tries=1 d#1; 1 x 3: 200 [-] via_upstream tries=1 a#1; 1 x 4: 200 [-] via_upstream tries=1 e#1; 1 x 5: 500 [-] via_upstream tries=1 d#1; 1 x 6: 200 [-] via_upstream tries=1 e#1; 1 x 7: 500 [-] via_upstream tries=1 b#1; 1 x 8: 500 [-] via_upstream tries=1 d#1; 1 x 9: 500 [-] via_upstream tries=1 b#1', '1 x 0: 500 [-] via_upstream tries=1 c#1; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 500 [-] via_upstream tries=1 c#1; 1 x 12: 200 [-] via_upstream tries=1 a#1; 1 x 13: 500 [-] via_upstream tries=1 b#1; 1 x 14: 500 [-] via_upstream tries=1 c#1; 1 x 15: 200 [-] via_upstream tries=1 a#1; 1 x 16: 500 [-] via_upstream tries=1 d#1; 1 x 17: 200 [-] via_upstream tries=1 a#1; 1 x 18: 200 [-] via_upstream tries=1 a#1; 1 x 19: 500 [-] via_upstream tries=1 d#1; 1 x 1: 200 [-] via_upstream tries=1 a#1; 1 x 20: 200 [-] via_upstream tries=1 e#1; 1 x 21: 500 [-] via_upstream tries=1 c#1; 1 x 22: 500 [-] via_upstream tries=1 d#1; 1 x 23: 200 [-] via_upstream tries=1 e#1; 1 x 2: 500 [-] via_upstream tries=1 b#1; 1 x 3: 200 [-] via_upstream tries=1 a#1; 1 x 4: 200 [-] via_upstream tries=1 e#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 e#1; 1 x 7: 500 [-] via_upstream tries=1 b#1; 1 x 8: 500 [-] via_upstream tries=1 d#1; 1 x 9: 500 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:33131', b: '127.0.0.1:38257', c: '127.0.0.1:44003', d: '127.0.0.1:38203', e: '127.0.0.1:45459'}
limits and one connection:
  input: e7b7f2d2ba52ea8f
  lines: ['3 x 200 [-] via_upstream tries=1 a#1; 2 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1']
  places: {a: '127.0.0.1:45493'}
nine to one:
  input: 1f6eeb44052f5701
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:43017', new: '127.0.0.1:38205'}
  shares: {a: 375, new: 25}
'no retries: a refused connection':
  input: 221a4f32aada48e8
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote connection failure'' [UF] upstream_reset_before_response_started{remote_connection_failure tries=1']
  places: {a: '127.0.0.1:55323'}
nobody else is there:
  input: f589e0dc619f93db
  lines: ['3 x 500 [-] via_upstream tries=1 a#1; 17 x 503 ''no healthy upstream'' [UH] no_healthy_upstream tries=1']
  places: {a: '127.0.0.1:45309'}
nobody is there to connect to, for several:
  input: 6cf3abe3fd2ab4cf
  lines: ['4 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote connection failure'' [UF] upstream_reset_before_response_started{remote_connection_failure tries=1']
  places: {a: '127.0.0.1:42875'}
nobody stays by a cookie yet:
  input: 5da5ea5ab4a9e5ee
  lines: ['1 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6Mzc0ODk="; Path=/; HttpOnly [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:37489'}
nobody wants to hear of a place:
  input: 95f66786cde3aa3e
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:38215', b: '127.0.0.1:40689'}
  shares: {a: 200, b: 200}
one call may wait:
  input: a65b9de964a5b147
  lines: ['2 x 200 x-envoy-overloaded=None content-type=None [-] via_upstream tries=1 a#1; 2 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' x-envoy-overloaded=true content-type=text/plain [UO] upstream_reset_before_response_started{overflow tries=1']
  places: {a: '127.0.0.1:44761'}
'other codes: an answer that is none of them ends a row':
  input: 6bbf83203bcac866
  lines: ['10 x 200 [-] via_upstream tries=1 b#1; 7 x 429 [-] via_upstream tries=1 a#1; 3 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:41423', b: '127.0.0.1:34611'}
'other codes: gRPC without a status':
  input: 5ced4aac9c493f39
  lines: ['6 x 200 [-] via_upstream tries=1 a#1; 6 x 200/0 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:44779', b: '127.0.0.1:45469'}
pending calls by HTTP/2:
  input: 6a84e19dae658ba8
  lines: ['4 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:35685'}
refused connections are errors:
  input: fbcfc03383a622de
  lines: ['17 x 200 [-] via_upstream tries=1 b#1; 3 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote connection failure'' [UF] upstream_reset_before_response_started{remote_connection_failure tries=1']
  places: {a: '127.0.0.1:50493', b: '127.0.0.1:40487'}
'refused-stream: a reset stream':
  input: 017788916e6f7eef
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote reset'' [UR] upstream_reset_before_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:37227'}
'reset-before-request: a refused connection':
  input: 964307f3309678b4
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. retried and the latest reset reason: remote connection failure'' [UF,URX] upstream_reset_before_response_started{remote_connection_failure tries=2']
  places: {a: '127.0.0.1:41931'}
'reset-before-request: a reset after it':
  input: 15cf6ef613108de5
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:39359'}
'reset: a 503':
  input: 5481bf7556ec4a3b
  lines: ['1 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:36007'}
'reset: a refused connection':
  input: 766c22548e0b17ca
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. retried and the latest reset reason: remote connection failure'' [UF,URX] upstream_reset_before_response_started{remote_connection_failure tries=2']
  places: {a: '127.0.0.1:52667'}
'reset: a reset':
  input: fb5ca32e92cdd7e8
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:34711'}
'reset: after the answer has begun':
  input: da52d9f2b144b254
  lines: ['1 x no answer [UPE] upstream_reset_after_response_started{protocol_error tries=1 a#1']
  places: {a: '127.0.0.1:40987'}
resource-exhausted and deadline-exceeded:
  input: fc24c57133b5a810
  lines: ['1 x 200/0 [-] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:40441'}
'retriable-4xx: a 404':
  input: 37b7fcd6bf96d9ab
  lines: ['1 x 404 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:34071'}
'retriable-4xx: a 409':
  input: 2a687c334e921a94
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:36811'}
retries count among requests:
  input: 34383a3a287d0e92
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:37871'}
'split: answers are answers':
  input: f900159ead541e3e
  lines: ['17 x 200 [-] via_upstream tries=1 b#1; 3 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:40521', b: '127.0.0.1:36171'}
'split: nobody says how many':
  input: db0048302f377e77
  lines: ['15 x 200 [-] via_upstream tries=1 b#1; 5 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote connection failure'' [UF] upstream_reset_before_response_started{remote_connection_failure tries=1']
  places: {a: '127.0.0.1:60659', b: '127.0.0.1:43699'}
staying by HTTP/2:
  input: 6aa4e1d91f1cd747
  lines: ['2 x 200 set-cookie=None [-] via_upstream tries=1 a#1', '2 x 200 set-cookie=None [-] via_upstream tries=1 b#1', '2 x 200 set-cookie=None [-] via_upstream tries=1 c#1']
  places: {a: '127.0.0.1:46545', b: '127.0.0.1:45227', c: '127.0.0.1:35021', d: '127.0.0.1:36043', e: '127.0.0.1:35869'}
staying by a cookie:
  input: 19a6c61216189059
  lines: ['4 x 200 set-cookie=None [-] via_upstream tries=1 a#1', '4 x 200 set-cookie=None [-] via_upstream tries=1 b#1', '4 x 200 set-cookie=None [-] via_upstream tries=1 c#1', '4 x 200 set-cookie=None [-] via_upstream tries=1 d#1', '4 x 200 set-cookie=None [-] via_upstream tries=1 e#1']
  places: {a: '127.0.0.1:40343', b: '127.0.0.1:46105', c: '127.0.0.1:36853', d: '127.0.0.1:39999', e: '127.0.0.1:41855'}
staying by a header:
  input: b7511833984f6a13
  lines: ['4 x 200 x-stay=None [-] via_upstream tries=1 a#1', '4 x 200 x-stay=None [-] via_upstream tries=1 b#1', '4 x 200 x-stay=None [-] via_upstream tries=1 c#1', '4 x 200 x-stay=None [-] via_upstream tries=1 d#1', '4 x 200 x-stay=None [-] via_upstream tries=1 e#1']
  places: {a: '127.0.0.1:42205', b: '127.0.0.1:36015', c: '127.0.0.1:38695', d: '127.0.0.1:45757', e: '127.0.0.1:45413'}
staying goes before hashing:
  input: 0af661e5075af404
  lines: ['3 x 200 [-] via_upstream tries=1 a#1', '3 x 200 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:40537', b: '127.0.0.1:38241', c: '127.0.0.1:43153', d: '127.0.0.1:38121', e: '127.0.0.1:44853'}
staying with a host that fails:
  input: 76e25ad788a76ab9
  lines: ['2 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6NDI0MjE="; Path=/; HttpOnly [-] via_upstream tries=2 a#1 b#2']
  places: {a: '127.0.0.1:41181', b: '127.0.0.1:42421'}
staying with a host that has gone:
  input: 7d65d05a0d35f6af
  lines: ['2 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6NDQ1NDU="; Path=/; HttpOnly [-] via_upstream tries=2 b#2']
  places: {a: '127.0.0.1:47005', b: '127.0.0.1:44545'}
staying with a host that is ejected:
  input: fe9a6d3952a35800
  lines: ['2 x 503 set-cookie=None [-] via_upstream tries=1 a#1', '3 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6MzgzMjk="; Path=/; HttpOnly [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:45701', b: '127.0.0.1:38329'}
staying, and a host that nobody knows:
  input: 9deef207cad2b3e2
  lines: ['1 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6NDMwODM="; Path=/; HttpOnly [-] via_upstream tries=1 a#1', '1 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6NDMwODM="; Path=/; HttpOnly [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:43083'}
streams and requests of a connection:
  input: 831f38ed01e2ed7a
  lines: ['6 x 200 [-] via_upstream tries=1 a#1', 3 connections to a]
  places: {a: '127.0.0.1:45815'}
ten percent by default:
  input: 544789a0a67f841a
  lines: ['10 x 200 [-] via_upstream tries=1 b#1; 10 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:43449', b: '127.0.0.1:45933'}
the host that has failed is named again and again:
  input: b7945d3142a2006a
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 b#2']
  places: {a: '127.0.0.1:36929', b: '127.0.0.1:46661'}
three errors in a row:
  input: 974958aeb9f68722
  lines: ['17 x 200 [-] via_upstream tries=1 b#1; 3 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:43831', b: '127.0.0.1:37163'}
tries go through three places:
  input: dcc57d8828a06faa
  lines: ['3 x 503 [URX] via_upstream tries=7 a#1 a#2 b#3 b#4 c#5 c#6 a#7']
  places: {a: '127.0.0.1:37393', b: '127.0.0.1:44893', c: '127.0.0.1:35887'}
tries stay with the service that was chosen:
  input: 950bfd553beb3565
  lines: ['some x 503 [URX] via_upstream tries=2 host1#1 host1#2']
  places: {a: '127.0.0.1:39779', new: '127.0.0.1:41587'}
tries without an answer in time:
  input: 6c55ec64015dc98c
  lines: ['1 x 504 ''upstream request timeout'' [URX,UT] upstream_per_try_timeout tries=2 a#1 a#2']
  places: {a: '127.0.0.1:33791'}
two copies:
  input: a90574baa191bd0d
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 copy#1 new#1']
  places: {a: '127.0.0.1:32813', copy: '127.0.0.1:41833', new: '127.0.0.1:37359'}
two places, a quarter well, and a least:
  input: 151b7799598400b4
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1; some x 500 [-] via_upstream tries=1 any#1']
  places: {a1: '127.0.0.1:45353', a2: '127.0.0.1:36885', a3: '127.0.0.1:46865', a4: '127.0.0.1:39757', b1: '127.0.0.1:39245', b2: '127.0.0.1:39751', b3: '127.0.0.1:35913', b4: '127.0.0.1:45945'}
  shares: {a1: 49, a2: 49, a3: 49, a4: 49, b1: 51, b2: 51, b3: 51, b4: 51}
two streams a connection:
  input: 94898af1d0d056eb
  lines: ['4 x 200 [-] via_upstream tries=1 a#1', 2 connections to a]
  places: {a: '127.0.0.1:38385'}
unavailable and cancelled:
  input: 20ef96e9df4ec8ad
  lines: ['1 x 200/0 [-] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:43893'}
weights by least requests:
  input: 9002a837ce5972be
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:41517', b: '127.0.0.1:43107'}
  shares: {a: 300, b: 100}
weights, and other hosts:
  input: 68f90dc3f5c0dd34
  lines: ['some x 503 [URX] via_upstream tries=2 host1#1 host2#2']
  places: {a: '127.0.0.1:41901', b: '127.0.0.1:35457'}
what a backend is told of the time for a try:
  input: ca5343fd6dff9c81
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 x-envoy-expected-rq-timeout-ms=2000']
  places: {a: '127.0.0.1:37651'}
what a backend is told of the timeout:
  input: 4d84de41e426dc93
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 x-envoy-expected-rq-timeout-ms=3000 x-forwarded-proto=http host=what-a-backend-is-told-of-the-timeout.test']
  places: {a: '127.0.0.1:41053'}
when a place is free, the next may go:
  input: 2a44721d81fc9cb0
  lines: ['4 x 200 [-] via_upstream tries=1 b#1; 2 x 500 [-] via_upstream tries=1 a#1; 6 x 500 [-] via_upstream tries=1 b#1', '10 x 200 [-] via_upstream tries=1 a#1; 2 x 500 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:33945', b: '127.0.0.1:37231'}
where hosts are means nothing without detection:
  input: 61e70aa9927301f9
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:40477', b: '127.0.0.1:39937', c: '127.0.0.1:33121', d: '127.0.0.1:40341'}
  shares: {a: 100, b: 100, c: 100, d: 100}
who answers:
  input: ca37a974b2383bcd
  lines: ['1 x 200 server=istio-envoy [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:45967'}
with other codes resets are errors still:
  input: 2558b4aa27921c52
  lines: ['17 x 200 [-] via_upstream tries=1 b#1; 3 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:41939', b: '127.0.0.1:41503'}
