# Generated from the results of a real Envoy: see docs/develop/tests.md.
504 of a backend:
  input: dace6e7e8f293a3a
  lines: ['1 x 504 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:41547'}
'5xx: a 404':
  input: 60fdf538412108f9
  lines: ['1 x 404 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:37759'}
'5xx: a 500 of a POST':
  input: 74ec21339935ca7b
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:44561'}
'5xx: a 503':
  input: c47cd89aea879692
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:38871'}
'5xx: a POST without an answer in time':
  input: abf42ff5f34cd03b
  lines: ['1 x 504 ''upstream request timeout'' [UT] upstream_per_try_timeout tries=1 a#1']
  places: {a: '127.0.0.1:33539'}
'5xx: a reset of a GET':
  input: 5dc560813ce0dffd
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:35895'}
'5xx: a reset of a POST':
  input: 1985d99bac5fa1cc
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:37261'}
'5xx: another host each time':
  input: 19d6e463987cf3ed
  lines: ['some x 503 [URX] via_upstream tries=3 host1#1 host2#2 host3#3']
  places: {a: '127.0.0.1:46535', b: '127.0.0.1:42779', c: '127.0.0.1:32845'}
'5xx: better in the end':
  input: 22b0b525294316d5
  lines: ['1 x 200 [-] via_upstream tries=4 a#1 a#2 a#3 a#4']
  places: {a: '127.0.0.1:35505'}
'5xx: never better':
  input: 4087b2843e0c0af6
  lines: ['1 x 503 [URX] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:40533'}
'5xx: resets without end':
  input: 56716d1a521e9105
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. retried and the latest reset reason: connection termination'' [UC,URX] upstream_reset_before_response_started{connection_termination tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:37799'}
80 to 20, and half of the 80 are ill:
  input: ce9362b3ea96a58c
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:44021', b: '127.0.0.1:43181', c: '127.0.0.1:40209', d: '127.0.0.1:40371'}
  shares: {a: 295, b: 0, c: 53, d: 52}
HEAD:
  input: a0ee929a26db7849
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:36177'}
'HTTP/2: a reset':
  input: 3ff314e7f52e3e31
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:34801'}
'HTTP/2: a reset after the answer has begun':
  input: f9e2d91e6e679568
  lines: ['1 x no answer [UR] upstream_reset_after_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:44807'}
'HTTP/2: a reset that stays':
  input: 9b65dcaa64f987d7
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote reset'' [UR] upstream_reset_before_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:36261'}
'HTTP/2: resets are gateway errors':
  input: 88382085f5dc0222
  lines: ['18 x 200 [-] via_upstream tries=1 b#1; 2 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote reset'' [UR] upstream_reset_before_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:42925', b: '127.0.0.1:43943'}
Maglev:
  input: bcb6262c8eb72f5f
  lines: ['1 x 0: 200 [-] via_upstream tries=1 d#1; 1 x 10: 200 [-] via_upstream tries=1 b#1; 1 x 11: 200 [-] via_upstream tries=1 c#1; 1 x 12: 200 [-] via_upstream tries=1 e#1; 1 x 13: 200 [-] via_upstream tries=1 c#1; 1 x 14: 200 [-] via_upstream tries=1 b#1; 1 x 15: 200 [-] via_upstream tries=1 c#1; 1 x 16: 200 [-] via_upstream tries=1 b#1; 1 x 17: 200 [-] via_upstream tries=1 a#1; 1 x 18: 200 [-] via_upstream tries=1 a#1; 1 x 19: 200 [-] via_upstream tries=1 a#1; 1 x 1: 200 [-] via_upstream tries=1 c#1; 1 x 20: 200 [-] via_upstream tries=1 a#1; 1 x 21: 200 [-] via_upstream tries=1 e#1; 1 x 22: 200 [-] via_upstream tries=1 d#1; 1 x 23: 200 [-] via_upstream tries=1 b#1; 1 x 2: 200 [-] via_upstream tries=1 d#1; 1 x 3: 200 [-] via_upstream tries=1 b#1; 1 x 4: 200 [-] via_upstream tries=1 c#1; 1 x 5: 200 [-] via_upstream tries=1 c#1; 1 x 6: 200 [-] via_upstream tries=1 d#1; 1 x 7: 200 [-] via_upstream tries=1 a#1; 1 x 8: 200 [-] via_upstream tries=1 b#1; 1 x 9: 200 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:36189', b: '127.0.0.1:37617', c: '127.0.0.1:35337', d: '127.0.0.1:46029', e: '127.0.0.1:35465'}
'Maglev: keys in two places':
  input: 491f1aac9688aaf7
  lines: ['1 x 0: 200 [-] via_upstream tries=1 d#1; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 200 [-] via_upstream tries=1 b#1; 1 x 12: 200 [-] via_upstream tries=1 d#1; 1 x 13: 200 [-] via_upstream tries=1 d#1; 1 x 14: 200 [-] via_upstream tries=1 d#1; 1 x 15: 200 [-] via_upstream tries=1 b#1; 1 x 16: 200 [-] via_upstream tries=1 d#1; 1 x 17: 200 [-] via_upstream tries=1 d#1; 1 x 18: 200 [-] via_upstream tries=1 d#1; 1 x 19: 200 [-] via_upstream tries=1 d#1; 1 x 1: 200 [-] via_upstream tries=1 b#1; 1 x 20: 200 [-] via_upstream tries=1 d#1; 1 x 21: 200 [-] via_upstream tries=1 d#1; 1 x 22: 200 [-] via_upstream tries=1 d#1; 1 x 23: 200 [-] via_upstream tries=1 a#1; 1 x 2: 200 [-] via_upstream tries=1 d#1; 1 x 3: 200 [-] via_upstream tries=1 d#1; 1 x 4: 200 [-] via_upstream tries=1 d#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 b#1; 1 x 7: 200 [-] via_upstream tries=1 a#1; 1 x 8: 200 [-] via_upstream tries=1 a#1; 1 x 9: 200 [-] via_upstream tries=1 c#1']
  places: {a: '127.0.0.1:35493', b: '127.0.0.1:38833', c: '127.0.0.1:40219', d: '127.0.0.1:38193', e: '127.0.0.1:44593'}
'Maglev: keys when half of the near hosts are ill':
  input: 2f62838fa23c0a03
  lines: [prelude, '1 x 0: 200 [-] via_upstream tries=1 a#1; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 200 [-] via_upstream tries=1 a#1; 1 x 12: 200 [-] via_upstream tries=1 c#1; 1 x 13: 200 [-] via_upstream tries=1 a#1; 1 x 14: 200 [-] via_upstream tries=1 a#1; 1 x 15: 200 [-] via_upstream tries=1 a#1; 1 x 16: 200 [-] via_upstream tries=1 a#1; 1 x 17: 200 [-] via_upstream tries=1 a#1; 1 x 18: 200 [-] via_upstream tries=1 a#1; 1 x 19: 200 [-] via_upstream tries=1 a#1; 1 x 1: 200 [-] via_upstream tries=1 a#1; 1 x 20: 200 [-] via_upstream tries=1 a#1; 1 x 21: 200 [-] via_upstream tries=1 d#1; 1 x 22: 200 [-] via_upstream tries=1 a#1; 1 x 23: 200 [-] via_upstream tries=1 a#1; 1 x 24: 200 [-] via_upstream tries=1 a#1; 1 x 25: 200 [-] via_upstream tries=1 a#1; 1 x 26: 200 [-] via_upstream tries=1 a#1; 1 x 27: 200 [-] via_upstream tries=1 a#1; 1 x 28: 200 [-] via_upstream tries=1 a#1; 1 x 29: 200 [-] via_upstream tries=1 a#1; 1 x 2: 200 [-] via_upstream tries=1 a#1; 1 x 30: 200 [-] via_upstream tries=1 a#1; 1 x 31: 200 [-] via_upstream tries=1 d#1; 1 x 32: 200 [-] via_upstream tries=1 a#1; 1 x 33: 200 [-] via_upstream tries=1 a#1; 1 x 34: 200 [-] via_upstream tries=1 a#1; 1 x 35: 200 [-] via_upstream tries=1 a#1; 1 x 36: 200 [-] via_upstream tries=1 a#1; 1 x 37: 200 [-] via_upstream tries=1 a#1; 1 x 38: 200 [-] via_upstream tries=1 c#1; 1 x 39: 200 [-] via_upstream tries=1 c#1; 1 x 3: 200 [-] via_upstream tries=1 c#1; 1 x 4: 200 [-] via_upstream tries=1 a#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 a#1; 1 x 7: 200 [-] via_upstream tries=1 a#1; 1 x 8: 200 [-] via_upstream tries=1 a#1; 1 x 9: 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:38363', b: '127.0.0.1:35555', c: '127.0.0.1:36593', d: '127.0.0.1:33859', e: '127.0.0.1:38853'}
PUT:
  input: d4b458f8b3105149
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:33013'}
a body that is sent again:
  input: 9f2dadb6b353504d
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 content-length=None a#2 content-length=None']
  places: {a: '127.0.0.1:45097'}
a body that is too large to be kept:
  input: 49598e51dd31e616
  lines: ['1 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:41311'}
a budget of half the calls:
  input: 9ff02b7962750370
  lines: ['2 x 503 [UO] via_upstream tries=1 a#1; 1 x 503 [UO] via_upstream tries=2 a#1 a#2; 1 x 503 [URX] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:42493'}
a caller that Istio does not let speak:
  input: 656c8ea730e41969
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:37401'}
a caller that wants 204 for a timeout:
  input: bf2dc4c84ab8d117
  lines: ['1 x 204 '''' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:43399'}
a caller that wants fewer tries:
  input: 74573642797a96c1
  lines: ['1 x 503 [URX] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:35047'}
a caller that wants more tries:
  input: e71b5ad72ec6cb24
  lines: ['1 x 503 [URX] via_upstream tries=5 a#1 a#2 a#3 a#4 a#5']
  places: {a: '127.0.0.1:37361'}
a caller that wants no retries:
  input: 10bec5afbdc41427
  lines: ['1 x 503 [URX] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:36241'}
a caller whose timeout is no number:
  input: 4fcfe2270ee45c9d
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:44735'}
a caller without a timeout:
  input: 0eaf5c7bf9a98a2f
  lines: ['1 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:35759'}
a caller's codes among the route's:
  input: 94feed24a47c2672
  lines: ['1 x 200 [-] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:35405'}
a caller's own gRPC retries:
  input: cb654dc2a784da5a
  lines: ['1 x 200/0 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:36201'}
a caller's own headers to try again for:
  input: 8cd30ab0820ed6b8
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:42371'}
a caller's own retries:
  input: 6fcc9c60b4aef1af
  lines: ['1 x 200 [-] via_upstream tries=4 a#1 x-envoy-retry-on=None x-envoy-max-retries=None a#2 x-envoy-retry-on=None x-envoy-max-retries=None a#3 x-envoy-retry-on=None x-envoy-max-retries=None a#4 x-envoy-retry-on=None x-envoy-max-retries=None']
  places: {a: '127.0.0.1:34107'}
a caller's own retries without a policy:
  input: b3e9890158531d07
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:43613'}
a caller's own status codes:
  input: 804d8c9633d15d0a
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:45483'}
a caller's own time for a try:
  input: 391fa7440e3a876c
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:45185'}
a caller's own timeout:
  input: f9ec38dd3ec20c36
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:44099'}
a caller's time for a try that is longer than the timeout:
  input: 74458c7a01c3ceb2
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1 x-envoy-expected-rq-timeout-ms=200']
  places: {a: '127.0.0.1:35341'}
a caller's unknown words:
  input: 3a22e35a7e68eb73
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:41877'}
a connection for each call:
  input: 6b661cbabec1def0
  lines: ['4 x 200 [-] via_upstream tries=1 a#1', 4 connections to a]
  places: {a: '127.0.0.1:44073'}
a connection that its server was closing:
  input: db55b6d1ee6da95a
  lines: ['1 x 200 [-] via_upstream tries=1 a#1', '1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1', '1 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:35127'}
a copy:
  input: abc4949de41a0128
  lines: ['3 x 200 [-] via_upstream tries=1 a#1 host=a-copy.test x-envoy-internal=None x-envoy-expected-rq-timeout-ms=None copy#1 host=a-copy.test x-envoy-internal=true x-envoy-expected-rq-timeout-ms=None']
  places: {a: '127.0.0.1:42723', copy: '127.0.0.1:41321'}
a copy by HTTP/2:
  input: 68d28b262e6fb8a8
  lines: ['2 x 200 [-] via_upstream tries=1 a#1 host=a-copy-by-http-2.test x-envoy-internal=None x-envoy-expected-rq-timeout-ms=None copy#1 host=a-copy-by-http-2.test x-envoy-internal=true x-envoy-expected-rq-timeout-ms=None']
  places: {a: '127.0.0.1:37721', copy: '127.0.0.1:41209'}
a copy for nobody:
  input: 5710277a16a7e932
  lines: ['3 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:45503', copy: '127.0.0.1:42191'}
a copy is not sent again:
  input: 1271e3edaff5b664
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 copy#1']
  places: {a: '127.0.0.1:46569', copy: '127.0.0.1:35409'}
a copy of a body:
  input: 24392705037e924c
  lines: ['2 x 200 [-] via_upstream tries=1 a#1 content-length=None copy#1 content-length=None']
  places: {a: '127.0.0.1:41351', copy: '127.0.0.1:41059'}
a copy of a call for which all are ejected:
  input: 97df084e81e8a52b
  lines: ['2 x 500 [-] via_upstream tries=1 a#1 copy#1', '1 x 503 ''no healthy upstream'' [UH] no_healthy_upstream tries=1']
  places: {a: '127.0.0.1:41739', copy: '127.0.0.1:35411'}
a copy of a call that has no room:
  input: 00f513078bada55d
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 copy#1; 1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1 copy#1']
  places: {a: '127.0.0.1:45923', copy: '127.0.0.1:39513'}
a copy of a call that is tried again:
  input: afc393ba4e7da861
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2 copy#1']
  places: {a: '127.0.0.1:44531', copy: '127.0.0.1:34989'}
a copy of a call to nobody:
  input: 82b457f3ea9a526a
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. retried and the latest reset reason: remote connection failure'' [UF,URX] upstream_reset_before_response_started{remote_connection_failure tries=3 copy#1']
  places: {a: '127.0.0.1:47405', copy: '127.0.0.1:38579'}
a copy of a gRPC call:
  input: 5629b917f97d9370
  lines: ['2 x 200/0 [-] via_upstream tries=1 a#1 host=a-copy-of-a-grpc-call.test x-envoy-internal=None x-envoy-expected-rq-timeout-ms=None copy#1 host=a-copy-of-a-grpc-call.test x-envoy-internal=true x-envoy-expected-rq-timeout-ms=None']
  places: {a: '127.0.0.1:42277', copy: '127.0.0.1:42567'}
a copy of a rewritten call:
  input: 3e4123ec66d42cbc
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 host=shop x-envoy-original-path=/old/x copy#1 host=shop x-envoy-original-path=/old/x']
  places: {a: '127.0.0.1:43069', copy: '127.0.0.1:33229'}
a copy of half the calls:
  input: 532ec2ac03883d13
  lines: ['some x 200 [-] via_upstream tries=1 any#1; some x 200 [-] via_upstream tries=1 any#1 any#1']
  places: {a: '127.0.0.1:36461', copy: '127.0.0.1:40565'}
  shares: {a: 400, copy: 212}
a copy of no call:
  input: 005f50c48026625e
  lines: ['5 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:33701', copy: '127.0.0.1:44655'}
a copy that fails:
  input: dc5546730e938141
  lines: ['3 x 200 [-] via_upstream tries=1 a#1 copy#1']
  places: {a: '127.0.0.1:45917', copy: '127.0.0.1:41571'}
a copy that is reset:
  input: 92cc3e7cc21726e0
  lines: ['3 x 200 [-] via_upstream tries=1 a#1 copy#1']
  places: {a: '127.0.0.1:37577', copy: '127.0.0.1:36143'}
a copy, and a timeout:
  input: 96865f73c225b3dc
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 host=a-copy-and-a-timeout.test x-envoy-internal=None x-envoy-expected-rq-timeout-ms=3000 copy#1 host=a-copy-and-a-timeout.test x-envoy-internal=true x-envoy-expected-rq-timeout-ms=3000']
  places: {a: '127.0.0.1:34351', copy: '127.0.0.1:43031'}
a delay before an abort:
  input: cca2fdc284b528cc
  lines: ['1 x 500 ''fault filter abort'' [DI,FI] fault_filter_abort tries=0']
  places: {a: '127.0.0.1:42765'}
a delay, and a timeout that is shorter:
  input: 8199f1d66e1c82b5
  lines: ['1 x 200 [DI] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:43571'}
a gRPC call to nobody:
  input: f8f118a4d52f776d
  lines: ['1 x 200/14 '''' [UF,URX] upstream_reset_before_response_started{remote_connection_failure tries=3']
  places: {a: '127.0.0.1:51727'}
a gRPC call's own time:
  input: 24e58ea2f3cc5e07
  lines: ['1 x 200/4 '''' [-] max_duration_timeout tries=1 a#1']
  places: {a: '127.0.0.1:35919'}
a gRPC call's own time, and a longer timeout:
  input: 9bbe53c4de9c1b9b
  lines: ['1 x 200/4 '''' [-] max_duration_timeout tries=1 a#1 grpc-timeout=200m']
  places: {a: '127.0.0.1:32895'}
a gRPC call's own time, and a shorter timeout:
  input: bef3400519efe8db
  lines: ['1 x 200/4 '''' [-] max_duration_timeout tries=1 a#1 grpc-timeout=200m']
  places: {a: '127.0.0.1:41539'}
a gRPC call's own time, heard in time:
  input: a053d1a90cd18c0c
  lines: ['1 x 200/0 [-] via_upstream tries=1 a#1 grpc-timeout=2000m x-envoy-expected-rq-timeout-ms=None']
  places: {a: '127.0.0.1:40285'}
a host comes back:
  input: 22f592afbe09fd3b
  lines: ['7 x 200 [-] via_upstream tries=1 b#1; 3 x 500 [-] via_upstream tries=1 a#1', '10 x 200 [-] via_upstream tries=1 b#1', '5 x 200 [-] via_upstream tries=1 a#1; 5 x 200 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:36475', b: '127.0.0.1:37947'}
a key's host fails, and another is asked:
  input: aad62ab4e8fe1794
  lines: ['1 x 0: 200 [-] via_upstream tries=1 a#1; 1 x 10: 200 [-] via_upstream tries=1 e#1; 1 x 11: 200 [-] via_upstream tries=1 e#1; 1 x 12: 200 [-] via_upstream tries=1 a#1; 1 x 13: 200 [-] via_upstream tries=1 d#1; 1 x 14: 200 [-] via_upstream tries=2 c#1 e#2; 1 x 15: 200 [-] via_upstream tries=1 e#1; 1 x 16: 200 [-] via_upstream tries=1 a#1; 1 x 17: 200 [-] via_upstream tries=2 c#1 a#2; 1 x 18: 200 [-] via_upstream tries=2 c#1 e#2; 1 x 19: 200 [-] via_upstream tries=1 a#1; 1 x 1: 200 [-] via_upstream tries=1 e#1; 1 x 20: 200 [-] via_upstream tries=1 a#1; 1 x 21: 200 [-] via_upstream tries=3 b#1 c#2 e#3; 1 x 22: 200 [-] via_upstream tries=1 e#1; 1 x 23: 200 [-] via_upstream tries=2 b#1 a#2; 1 x 2: 200 [-] via_upstream tries=2 c#1 d#2; 1 x 3: 200 [-] via_upstream tries=2 c#1 d#2; 1 x 4: 200 [-] via_upstream tries=2 b#1 e#2; 1 x 5: 200 [-] via_upstream tries=1 e#1; 1 x 6: 200 [-] via_upstream tries=3 c#1 b#2 d#3; 1 x 7: 200 [-] via_upstream tries=1 a#1; 1 x 8: 200 [-] via_upstream tries=1 a#1; 1 x 9: 200 [-] via_upstream tries=2 c#1 a#2']
  places: {a: '127.0.0.1:45817', b: '127.0.0.1:34657', c: '127.0.0.1:36053', d: '127.0.0.1:36317', e: '127.0.0.1:37707'}
a limit lets the next one in:
  input: d205f0362baa9473
  lines: ['1 x 200 [-] via_upstream tries=1 a#1; 1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1', '1 x 200 [-] via_upstream tries=1 a#1; 1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1']
  places: {a: '127.0.0.1:35615'}
a query parameter:
  input: 082baba895fd7855
  lines: ['1 x 0: 200 [-] via_upstream tries=1 e#1; 1 x 10: 200 [-] via_upstream tries=1 c#1; 1 x 11: 200 [-] via_upstream tries=1 a#1; 1 x 12: 200 [-] via_upstream tries=1 c#1; 1 x 13: 200 [-] via_upstream tries=1 d#1; 1 x 14: 200 [-] via_upstream tries=1 d#1; 1 x 15: 200 [-] via_upstream tries=1 a#1; 1 x 1: 200 [-] via_upstream tries=1 c#1; 1 x 2: 200 [-] via_upstream tries=1 a#1; 1 x 3: 200 [-] via_upstream tries=1 a#1; 1 x 4: 200 [-] via_upstream tries=1 a#1; 1 x 5: 200 [-] via_upstream tries=1 e#1; 1 x 6: 200 [-] via_upstream tries=1 e#1; 1 x 7: 200 [-] via_upstream tries=1 c#1; 1 x 8: 200 [-] via_upstream tries=1 e#1; 1 x 9: 200 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:39781', b: '127.0.0.1:36599', c: '127.0.0.1:39925', d: '127.0.0.1:39079', e: '127.0.0.1:37987'}
a rate limit's answer stays:
  input: e0305938064fc313
  lines: ['1 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:33383'}
a rate limit's answer, when asked for:
  input: e2c78f7d588b84ee
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:36937'}
a redirect is an answer:
  input: 2306fb115f210cd4
  lines: ['1 x 302 location=/x [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:44683'}
a ring:
  input: 69585c68482197c6
  lines: ['1 x 0: 200 [-] via_upstream tries=1 a#1; 1 x 10: 200 [-] via_upstream tries=1 c#1; 1 x 11: 200 [-] via_upstream tries=1 a#1; 1 x 12: 200 [-] via_upstream tries=1 e#1; 1 x 13: 200 [-] via_upstream tries=1 d#1; 1 x 14: 200 [-] via_upstream tries=1 a#1; 1 x 15: 200 [-] via_upstream tries=1 d#1; 1 x 16: 200 [-] via_upstream tries=1 c#1; 1 x 17: 200 [-] via_upstream tries=1 d#1; 1 x 18: 200 [-] via_upstream tries=1 b#1; 1 x 19: 200 [-] via_upstream tries=1 a#1; 1 x 1: 200 [-] via_upstream tries=1 a#1; 1 x 20: 200 [-] via_upstream tries=1 c#1; 1 x 21: 200 [-] via_upstream tries=1 a#1; 1 x 22: 200 [-] via_upstream tries=1 a#1; 1 x 23: 200 [-] via_upstream tries=1 e#1; 1 x 2: 200 [-] via_upstream tries=1 b#1; 1 x 3: 200 [-] via_upstream tries=1 a#1; 1 x 4: 200 [-] via_upstream tries=1 e#1; 1 x 5: 200 [-] via_upstream tries=1 d#1; 1 x 6: 200 [-] via_upstream tries=1 b#1; 1 x 7: 200 [-] via_upstream tries=1 a#1; 1 x 8: 200 [-] via_upstream tries=1 c#1; 1 x 9: 200 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:34333', b: '127.0.0.1:35019', c: '127.0.0.1:42645', d: '127.0.0.1:46269', e: '127.0.0.1:32873'}
a slow answer in time:
  input: 744340345d4bef8a
  lines: ['1 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:32861'}
a slow copy:
  input: 8b51284841f60db3
  lines: ['3 x 200 [-] via_upstream tries=1 a#1 copy#1']
  places: {a: '127.0.0.1:36145', copy: '127.0.0.1:33299'}
a status code among words:
  input: a75dfc31cc2b4e05
  lines: ['1 x 200 [-] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:34901'}
a status code by itself:
  input: 315917800e5c156f
  lines: ['1 x 200 [-] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:46843'}
a timeout:
  input: 568263cd01a4b72a
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:44473'}
a timeout after the answer has begun:
  input: dc5d619ca98cd5a6
  lines: ['1 x no answer [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:34131'}
a timeout of a gRPC call:
  input: 028079ca3027e2bf
  lines: ['1 x 200/14 '''' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:46295'}
a timeout of all tries together:
  input: 6a8aaf757409452a
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:46835'}
a timeout while waiting to try again:
  input: b9e520387448cd96
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1 x-envoy-expected-rq-timeout-ms=300']
  places: {a: '127.0.0.1:36741'}
a try that is as long as the timeout:
  input: 5ea981bc5fcafdc4
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:33037'}
a try that nobody makes again:
  input: 4f85cdb7f83352c1
  lines: ['1 x 504 ''upstream request timeout'' [UT] upstream_per_try_timeout tries=1 a#1']
  places: {a: '127.0.0.1:34183'}
a try without an answer in time:
  input: 09186cf09d02e159
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:38811'}
all to none:
  input: 4eebd8771326be1e
  lines: ['40 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:45403', new: '127.0.0.1:44999'}
all words of Envoy:
  input: 0830e47a0a01177d
  lines: ['1 x 200 [-] via_upstream tries=4 a#1 a#2 a#3 a#4']
  places: {a: '127.0.0.1:35743'}
an abort:
  input: 0d10027d23925e6a
  lines: ['1 x 418 ''fault filter abort'' [FI] fault_filter_abort tries=0']
  places: {a: '127.0.0.1:43299'}
an abort is not copied:
  input: ff410b938ec7e0cb
  lines: ['1 x 503 ''fault filter abort'' [FI] fault_filter_abort tries=0']
  places: {a: '127.0.0.1:44169', copy: '127.0.0.1:36891'}
an abort is not tried again:
  input: 48963477a498eac8
  lines: ['1 x 503 ''fault filter abort'' [FI] fault_filter_abort tries=0']
  places: {a: '127.0.0.1:46593'}
an abort of a gRPC call:
  input: 34745e0145db5243
  lines: ['1 x 200/14 '''' [FI] fault_filter_abort tries=0']
  places: {a: '127.0.0.1:39889'}
an answer before the end of a body:
  input: 002e5f354e406caa
  lines: ['1 x 413 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:46803'}
an ejection between two tries:
  input: 0531466c1c3998e9
  lines: ['some x 200 [-] via_upstream tries=1 host1#1; some x 200 [-] via_upstream tries=2 host1#1 host2#2']
  places: {a: '127.0.0.1:37655', b: '127.0.0.1:39907'}
an old connection ends its call:
  input: b814ea6d9bfda0f1
  lines: ['2 x 200 [-] via_upstream tries=1 a#1', 2 connections to a]
  places: {a: '127.0.0.1:37615'}
both hosts have failed already:
  input: f0e5e86b9bfc4b1f
  lines: ['some x 503 [URX] via_upstream tries=5 host1#1 host2#2 host2#3 host2#4 host2#5']
  places: {a: '127.0.0.1:43037', b: '127.0.0.1:34907'}
by default a 500 is an answer:
  input: 7e981359527966e6
  lines: ['1 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:43785'}
by default a 503 is an answer:
  input: 2cb4a6bd06e7cce5
  lines: ['1 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:33095'}
by default a gRPC call that is CANCELLED:
  input: 7a7a1386e778cafe
  lines: ['1 x 200/0 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:38049'}
by default a gRPC call that is INTERNAL:
  input: a9aa67b3d5c36374
  lines: ['1 x 200/13 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:35105'}
by default a gRPC call that is UNAVAILABLE:
  input: f7ea36dd9251da99
  lines: ['1 x 200/0 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:42727'}
by default a gRPC call that is UNAVAILABLE at its end:
  input: df2095b664674680
  lines: ['1 x 200/14 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:34705'}
by default a refused connection is tried again:
  input: 4e3568dbdaf5b282
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. retried and the latest reset reason: remote connection failure'' [UF,URX] upstream_reset_before_response_started{remote_connection_failure tries=3']
  places: {a: '127.0.0.1:35205'}
by default a refused connection leads elsewhere:
  input: 6ebe4bc58bb76535
  lines: ['some x 200 [-] via_upstream tries=1 host1#1; some x 200 [-] via_upstream tries=2 host1#2']
  places: {a: '127.0.0.1:41663', b: '127.0.0.1:34195', c: '127.0.0.1:40681'}
by default a reset is a failure:
  input: a26f2111cc8f55a1
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:43545'}
'connect-failure: a reset':
  input: ec836029f590bf33
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:42799'}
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
  input: 24fa38a55037eccd
  lines: ['1 x 200/14 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:34811'}
'gRPC: a reset':
  input: 581d8df6779f1800
  lines: ['1 x 200/14 '''' [UR] upstream_reset_before_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:34973'}
'gRPC: an HTTP status':
  input: 8a88ece94887d895
  lines: ['1 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:45183'}
'gRPC: tries without an answer in time':
  input: 7448e4d8d9be888a
  lines: ['1 x 200/14 '''' [UT] upstream_per_try_timeout tries=1 a#1']
  places: {a: '127.0.0.1:43277'}
'gRPC: what a backend is told of the timeout':
  input: 376c6a0c4241569d
  lines: ['1 x 200/0 [-] via_upstream tries=1 a#1 grpc-timeout=None x-envoy-expected-rq-timeout-ms=3000']
  places: {a: '127.0.0.1:41977'}
'gateway errors: 500 is none':
  input: 9a454d8fc2f56dcf
  lines: ['10 x 200 [-] via_upstream tries=1 b#1; 10 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:33427', b: '127.0.0.1:45863'}
'gateway errors: timeouts':
  input: e379f3220d5cb248
  lines: ['6 x 200 [-] via_upstream tries=1 b#1; 2 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:41893', b: '127.0.0.1:37797'}
'gateway-error: 502 and 504':
  input: bb93df6671605e7b
  lines: ['1 x 200 [-] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:33669'}
'gateway-error: a 500':
  input: 0d4cbccc43514897
  lines: ['1 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:36447'}
'gateway-error: a reset':
  input: 046392b1d5615e63
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:41701'}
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
  input: fce8b949f2b9d46e
  lines: ['some x 503 [URX] via_upstream tries=4 host1#1 host2#2 host1#3 host2#4']
  places: {a: '127.0.0.1:46479', b: '127.0.0.1:40287'}
internal:
  input: 976fc02d04298d96
  lines: ['1 x 200/0 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:39723'}
'internal: never better':
  input: e1d42b858256f7e3
  lines: ['1 x 200/13 [URX] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:37253'}
keys stay near:
  input: 830fa968d5718592
  lines: ['1 x 0: 200 [-] via_upstream tries=1 a#1; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 200 [-] via_upstream tries=1 a#1; 1 x 12: 200 [-] via_upstream tries=1 a#1; 1 x 13: 200 [-] via_upstream tries=1 b#1; 1 x 14: 200 [-] via_upstream tries=1 b#1; 1 x 15: 200 [-] via_upstream tries=1 e#1; 1 x 16: 200 [-] via_upstream tries=1 a#1; 1 x 17: 200 [-] via_upstream tries=1 e#1; 1 x 18: 200 [-] via_upstream tries=1 b#1; 1 x 19: 200 [-] via_upstream tries=1 a#1; 1 x 1: 200 [-] via_upstream tries=1 e#1; 1 x 20: 200 [-] via_upstream tries=1 b#1; 1 x 21: 200 [-] via_upstream tries=1 e#1; 1 x 22: 200 [-] via_upstream tries=1 a#1; 1 x 23: 200 [-] via_upstream tries=1 b#1; 1 x 2: 200 [-] via_upstream tries=1 b#1; 1 x 3: 200 [-] via_upstream tries=1 e#1; 1 x 4: 200 [-] via_upstream tries=1 b#1; 1 x 5: 200 [-] via_upstream tries=1 e#1; 1 x 6: 200 [-] via_upstream tries=1 e#1; 1 x 7: 200 [-] via_upstream tries=1 e#1; 1 x 8: 200 [-] via_upstream tries=1 b#1; 1 x 9: 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:41601', b: '127.0.0.1:46773', c: '127.0.0.1:44787', d: '127.0.0.1:36429', e: '127.0.0.1:37689'}
keys when few are well:
  input: 11d463e4973da7fa
  lines: ['1 x 0: 500 [-] via_upstream tries=1 c#1; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 500 [-] via_upstream tries=1 c#1; 1 x 12: 200 [-] via_upstream tries=1 a#1; 1 x 13: 500 [-] via_upstream tries=1 b#1; 1 x 14: 500 [-] via_upstream tries=1 c#1; 1 x 15: 200 [-] via_upstream tries=1 a#1; 1 x 16: 500 [-] via_upstream tries=1 d#1; 1 x 17: 200 [-] via_upstream tries=1 a#1; 1 x 18: 200 [-] via_upstream tries=1 a#1; 1 x 19: 500 [-] via_upstream tries=1 d#1; 1 x 1: 200 [-] via_upstream tries=1 a#1; 1 x 20: 200 [-] via_upstream tries=1 e#1; 1 x 21: 500 [-] via_upstream tries=1 c#1; 1 x 22: 500 [-] via_upstream tries=1 d#1; 1 x 23: 200 [-] via_upstream tries=1 e#1; 1 x 24: 200 [-] via_upstream tries=1 e#1; 1 x 25: 500 [-] via_upstream tries=1 d#1; 1 x 26: 500 [-] via_upstream tries=1 c#1; 1 x 27: 500 [-] via_upstream tries=1 b#1; 1 x 28: 200 [-] via_upstream tries=1 a#1; 1 x 29: 200 [-] via_upstream tries=1 e#1; 1 x 2: 500 [-] via_upstream tries=1 b#1; 1 x 30: 500 [-] via_upstream tries=1 c#1; 1 x 31: 200 [-] via_upstream tries=1 a#1; 1 x 32: 200 [-] via_upstream tries=1 a#1; 1 x 33: 200 [-] via_upstream tries=1 e#1; 1 x 34: 200 [-] via_upstream tries=1 e#1; 1 x 35: 200 [-] via_upstream tries=1 e#1; 1 x 36: 500 [-] via_upstream tries=1 c#1; 1 x 37: 200 [-] via_upstream tries=1 a#1; 1 x 38: 500 [-] via_upstream tries=1 c#1; 1 x 39: 500 [-] via_upstream tries=1 d#1; 1 x 3: 200 [-] via_upstream tries=1 a#1; 1 x 4: 200 [-] via_upstream tries=1 e#1; 1 x 5: 500 [-] via_upstream tries=1 d#1; 1 x 6: 200 [-] via_upstream tries=1 e#1; 1 x 7: 500 [-] via_upstream tries=1 b#1; 1 x 8: 500 [-] via_upstream tries=1 d#1; 1 x 9: 500 [-] via_upstream tries=1 b#1', '1 x 0: 500 [-] via_upstream tries=1 c#1; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 500 [-] via_upstream tries=1 c#1; 1 x 12: 200 [-] via_upstream tries=1 a#1; 1 x 13: 500 [-] via_upstream tries=1 b#1; 1 x 14: 500 [-] via_upstream tries=1 c#1; 1 x 15: 200 [-] via_upstream tries=1 a#1; 1 x 16: 500 [-] via_upstream tries=1 d#1; 1 x 17: 200 [-] via_upstream tries=1 a#1; 1 x 18: 200 [-] via_upstream tries=1 a#1; 1 x 19: 500 [-] via_upstream tries=1 d#1; 1 x 1: 200 [-] via_upstream tries=1 a#1; 1 x 20: 200 [-] via_upstream tries=1 e#1; 1 x 21: 500 [-] via_upstream tries=1 c#1; 1 x 22: 500 [-] via_upstream tries=1 d#1; 1 x 23: 200 [-] via_upstream tries=1 e#1; 1 x 2: 500 [-] via_upstream tries=1 b#1; 1 x 3: 200 [-] via_upstream tries=1 a#1; 1 x 4: 200 [-] via_upstream tries=1 e#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 e#1; 1 x 7: 500 [-] via_upstream tries=1 b#1; 1 x 8: 500 [-] via_upstream tries=1 d#1; 1 x 9: 500 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:33131', b: '127.0.0.1:38257', c: '127.0.0.1:44003', d: '127.0.0.1:38203', e: '127.0.0.1:45459'}
limits and one connection:
  input: 31c89b010952d3ab
  lines: ['3 x 200 [-] via_upstream tries=1 a#1; 2 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1']
  places: {a: '127.0.0.1:36001'}
nine to one:
  input: 7884a3f3f1567963
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:37291', new: '127.0.0.1:41395'}
  shares: {a: 361, new: 39}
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
  input: 277c7641d86e16d8
  lines: ['1 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6NDAyNjc="; Path=/; HttpOnly [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:40267'}
nobody wants to hear of a place:
  input: 89bb1d54d5cdaa78
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:37083', b: '127.0.0.1:36549'}
  shares: {a: 200, b: 200}
one call may wait:
  input: cd6fad88162120c4
  lines: ['2 x 200 x-envoy-overloaded=None content-type=None [-] via_upstream tries=1 a#1; 2 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' x-envoy-overloaded=true content-type=text/plain [UO] upstream_reset_before_response_started{overflow tries=1']
  places: {a: '127.0.0.1:43453'}
'other codes: an answer that is none of them ends a row':
  input: 6bbf83203bcac866
  lines: ['10 x 200 [-] via_upstream tries=1 b#1; 7 x 429 [-] via_upstream tries=1 a#1; 3 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:41423', b: '127.0.0.1:34611'}
'other codes: gRPC without a status':
  input: 5ced4aac9c493f39
  lines: ['6 x 200 [-] via_upstream tries=1 a#1; 6 x 200/0 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:44779', b: '127.0.0.1:45469'}
pending calls by HTTP/2:
  input: 6ca7ee7f887fcc4f
  lines: ['4 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:38081'}
refused connections are errors:
  input: fbcfc03383a622de
  lines: ['17 x 200 [-] via_upstream tries=1 b#1; 3 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote connection failure'' [UF] upstream_reset_before_response_started{remote_connection_failure tries=1']
  places: {a: '127.0.0.1:50493', b: '127.0.0.1:40487'}
'refused-stream: a reset stream':
  input: 8de7c1ff444b45d0
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote reset'' [UR] upstream_reset_before_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:43131'}
'reset-before-request: a refused connection':
  input: 964307f3309678b4
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. retried and the latest reset reason: remote connection failure'' [UF,URX] upstream_reset_before_response_started{remote_connection_failure tries=2']
  places: {a: '127.0.0.1:41931'}
'reset-before-request: a reset after it':
  input: 15cf6ef613108de5
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:39359'}
'reset: a 503':
  input: 07370dea20575e68
  lines: ['1 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:38969'}
'reset: a refused connection':
  input: dc6c84c0d9b6bf80
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. retried and the latest reset reason: remote connection failure'' [UF,URX] upstream_reset_before_response_started{remote_connection_failure tries=2']
  places: {a: '127.0.0.1:59369'}
'reset: a reset':
  input: b19d3271d440434f
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:39703'}
'reset: after the answer has begun':
  input: 66d91535abcb1320
  lines: ['1 x no answer [UPE] upstream_reset_after_response_started{protocol_error tries=1 a#1']
  places: {a: '127.0.0.1:42147'}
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
  input: 84bb4aa2bb57b69f
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:41267'}
'split: answers are answers':
  input: f900159ead541e3e
  lines: ['17 x 200 [-] via_upstream tries=1 b#1; 3 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:40521', b: '127.0.0.1:36171'}
'split: nobody says how many':
  input: db0048302f377e77
  lines: ['15 x 200 [-] via_upstream tries=1 b#1; 5 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote connection failure'' [UF] upstream_reset_before_response_started{remote_connection_failure tries=1']
  places: {a: '127.0.0.1:60659', b: '127.0.0.1:43699'}
staying by HTTP/2:
  input: 540868eb47d4b2dd
  lines: ['2 x 200 set-cookie=None [-] via_upstream tries=1 a#1', '2 x 200 set-cookie=None [-] via_upstream tries=1 b#1', '2 x 200 set-cookie=None [-] via_upstream tries=1 c#1']
  places: {a: '127.0.0.1:35339', b: '127.0.0.1:37933', c: '127.0.0.1:42289', d: '127.0.0.1:35133', e: '127.0.0.1:46185'}
staying by a cookie:
  input: abdd38dc813c7923
  lines: ['4 x 200 set-cookie=None [-] via_upstream tries=1 a#1', '4 x 200 set-cookie=None [-] via_upstream tries=1 b#1', '4 x 200 set-cookie=None [-] via_upstream tries=1 c#1', '4 x 200 set-cookie=None [-] via_upstream tries=1 d#1', '4 x 200 set-cookie=None [-] via_upstream tries=1 e#1']
  places: {a: '127.0.0.1:45569', b: '127.0.0.1:42327', c: '127.0.0.1:44269', d: '127.0.0.1:34765', e: '127.0.0.1:35651'}
staying by a header:
  input: 612c04986c5bba17
  lines: ['4 x 200 x-stay=None [-] via_upstream tries=1 a#1', '4 x 200 x-stay=None [-] via_upstream tries=1 b#1', '4 x 200 x-stay=None [-] via_upstream tries=1 c#1', '4 x 200 x-stay=None [-] via_upstream tries=1 d#1', '4 x 200 x-stay=None [-] via_upstream tries=1 e#1']
  places: {a: '127.0.0.1:35887', b: '127.0.0.1:38975', c: '127.0.0.1:34063', d: '127.0.0.1:39011', e: '127.0.0.1:45461'}
staying goes before hashing:
  input: 36f55e7001ba4d6a
  lines: ['3 x 200 [-] via_upstream tries=1 a#1', '3 x 200 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:35377', b: '127.0.0.1:37889', c: '127.0.0.1:43761', d: '127.0.0.1:39009', e: '127.0.0.1:37265'}
staying with a host that fails:
  input: dadaa8ef1d0125e6
  lines: ['2 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6NDA4NzM="; Path=/; HttpOnly [-] via_upstream tries=2 a#1 b#2']
  places: {a: '127.0.0.1:38183', b: '127.0.0.1:40873'}
staying with a host that has gone:
  input: 5e568d52eafde827
  lines: ['2 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6NDQxMzU="; Path=/; HttpOnly [-] via_upstream tries=2 b#2']
  places: {a: '127.0.0.1:48535', b: '127.0.0.1:44135'}
staying with a host that is ejected:
  input: fe9a6d3952a35800
  lines: ['2 x 503 set-cookie=None [-] via_upstream tries=1 a#1', '3 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6MzgzMjk="; Path=/; HttpOnly [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:45701', b: '127.0.0.1:38329'}
staying, and a host that nobody knows:
  input: ed9553bed5dfad0a
  lines: ['1 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6Mzg1NzU="; Path=/; HttpOnly [-] via_upstream tries=1 a#1', '1 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6Mzg1NzU="; Path=/; HttpOnly [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:38575'}
streams and requests of a connection:
  input: e43738d642f04528
  lines: ['6 x 200 [-] via_upstream tries=1 a#1', 3 connections to a]
  places: {a: '127.0.0.1:33659'}
ten percent by default:
  input: 544789a0a67f841a
  lines: ['10 x 200 [-] via_upstream tries=1 b#1; 10 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:43449', b: '127.0.0.1:45933'}
the host that has failed is named again and again:
  input: 0463a9ed7f55c84e
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 b#2']
  places: {a: '127.0.0.1:42601', b: '127.0.0.1:43149'}
three errors in a row:
  input: 974958aeb9f68722
  lines: ['17 x 200 [-] via_upstream tries=1 b#1; 3 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:43831', b: '127.0.0.1:37163'}
tries go through three places:
  input: 876ba42575161c31
  lines: ['3 x 503 [URX] via_upstream tries=7 a#1 a#2 b#3 b#4 c#5 c#6 a#7']
  places: {a: '127.0.0.1:37237', b: '127.0.0.1:44729', c: '127.0.0.1:36881'}
tries stay with the service that was chosen:
  input: 83630b1470bdabd2
  lines: ['some x 503 [URX] via_upstream tries=2 host1#1 host1#2']
  places: {a: '127.0.0.1:34499', new: '127.0.0.1:45857'}
tries without an answer in time:
  input: 9d3be1680af60afb
  lines: ['1 x 504 ''upstream request timeout'' [URX,UT] upstream_per_try_timeout tries=2 a#1 a#2']
  places: {a: '127.0.0.1:40247'}
two copies:
  input: f6c873e3b8057b9a
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 copy#1 new#1']
  places: {a: '127.0.0.1:34335', copy: '127.0.0.1:33873', new: '127.0.0.1:37255'}
two places, a quarter well, and a least:
  input: 151b7799598400b4
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1; some x 500 [-] via_upstream tries=1 any#1']
  places: {a1: '127.0.0.1:45353', a2: '127.0.0.1:36885', a3: '127.0.0.1:46865', a4: '127.0.0.1:39757', b1: '127.0.0.1:39245', b2: '127.0.0.1:39751', b3: '127.0.0.1:35913', b4: '127.0.0.1:45945'}
  shares: {a1: 49, a2: 49, a3: 49, a4: 49, b1: 51, b2: 51, b3: 51, b4: 51}
two streams a connection:
  input: 5376e5e35ea97b7c
  lines: ['4 x 200 [-] via_upstream tries=1 a#1', 2 connections to a]
  places: {a: '127.0.0.1:33247'}
weights by least requests:
  input: 25c23daa51e3d228
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:42697', b: '127.0.0.1:36137'}
  shares: {a: 300, b: 100}
weights, and other hosts:
  input: 181f0d135af711f5
  lines: ['some x 503 [URX] via_upstream tries=2 host1#1 host2#2']
  places: {a: '127.0.0.1:33133', b: '127.0.0.1:45571'}
what a backend is told of the time for a try:
  input: 3839d2e548076957
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 x-envoy-expected-rq-timeout-ms=2000']
  places: {a: '127.0.0.1:46717'}
what a backend is told of the timeout:
  input: a0dc9c94465040ff
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 x-envoy-expected-rq-timeout-ms=3000 x-forwarded-proto=http host=what-a-backend-is-told-of-the-timeout.test']
  places: {a: '127.0.0.1:46861'}
when a place is free, the next may go:
  input: 2a44721d81fc9cb0
  lines: ['4 x 200 [-] via_upstream tries=1 b#1; 2 x 500 [-] via_upstream tries=1 a#1; 6 x 500 [-] via_upstream tries=1 b#1', '10 x 200 [-] via_upstream tries=1 a#1; 2 x 500 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:33945', b: '127.0.0.1:37231'}
where hosts are means nothing without detection:
  input: e8d5d4bcb3c55b96
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:33089', b: '127.0.0.1:41439', c: '127.0.0.1:40711', d: '127.0.0.1:41501'}
  shares: {a: 100, b: 100, c: 100, d: 100}
who answers:
  input: 29fe52719399a286
  lines: ['1 x 200 server=istio-envoy [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:35671'}
with other codes resets are errors still:
  input: 2558b4aa27921c52
  lines: ['17 x 200 [-] via_upstream tries=1 b#1; 3 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:41939', b: '127.0.0.1:41503'}
