# Generated from the results of a real Envoy: see docs/develop/tests.md.
504 of a backend:
  input: 4728379b0759be78
  lines: ['1 x 504 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:42769'}
'5xx: a 404':
  input: 135e8c65b0c8669c
  lines: ['1 x 404 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:36619'}
'5xx: a 500 of a POST':
  input: 9a6b90dce36818eb
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:43321'}
'5xx: a 503':
  input: 1d3ffb754d895ce6
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:40951'}
'5xx: a POST without an answer in time':
  input: 7e2463abe8d737c3
  lines: ['1 x 504 ''upstream request timeout'' [UT] upstream_per_try_timeout tries=1 a#1']
  places: {a: '127.0.0.1:34611'}
'5xx: a reset of a GET':
  input: b892a4b00f9d3e31
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:38053'}
'5xx: a reset of a POST':
  input: eac384aedee08b2d
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:39297'}
'5xx: another host each time':
  input: 93b518e88f530fdf
  lines: ['some x 503 [URX] via_upstream tries=3 host1#1 host2#2 host3#3']
  places: {a: '127.0.0.1:35725', b: '127.0.0.1:45953', c: '127.0.0.1:34589'}
'5xx: better in the end':
  input: 48eae854a0ee303b
  lines: ['1 x 200 [-] via_upstream tries=4 a#1 a#2 a#3 a#4']
  places: {a: '127.0.0.1:45045'}
'5xx: never better':
  input: fff904f32fdaa006
  lines: ['1 x 503 [URX] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:42759'}
'5xx: resets without end':
  input: c3c29c722876b146
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. retried and the latest reset reason: connection termination'' [UC,URX] upstream_reset_before_response_started{connection_termination tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:36395'}
80 to 20, and the 80 are ill:
  input: ffe3b03b1752d055
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:40287', b: '127.0.0.1:43167'}
  shares: {a: 0, b: 400}
HEAD:
  input: b57f115aca572115
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:41393'}
'HTTP/2: a reset':
  input: 0a3d92969d68a7f0
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:42259'}
'HTTP/2: a reset after the answer has begun':
  input: 9921daf2b295ca9b
  lines: ['1 x no answer [UR] upstream_reset_after_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:42119'}
'HTTP/2: a reset that stays':
  input: 19b271a086590c66
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote reset'' [UR] upstream_reset_before_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:39499'}
'HTTP/2: resets are gateway errors':
  input: 5fe33f526322da69
  lines: ['18 x 200 [-] via_upstream tries=1 b#1; 2 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote reset'' [UR] upstream_reset_before_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:44501', b: '127.0.0.1:34793'}
Maglev:
  input: c53d03722d65b32a
  lines: ['1 x 0: 200 [-] via_upstream tries=1 d#1; 1 x 10: 200 [-] via_upstream tries=1 c#1; 1 x 11: 200 [-] via_upstream tries=1 c#1; 1 x 12: 200 [-] via_upstream tries=1 e#1; 1 x 13: 200 [-] via_upstream tries=1 b#1; 1 x 14: 200 [-] via_upstream tries=1 d#1; 1 x 15: 200 [-] via_upstream tries=1 c#1; 1 x 16: 200 [-] via_upstream tries=1 e#1; 1 x 17: 200 [-] via_upstream tries=1 b#1; 1 x 18: 200 [-] via_upstream tries=1 e#1; 1 x 19: 200 [-] via_upstream tries=1 b#1; 1 x 1: 200 [-] via_upstream tries=1 e#1; 1 x 20: 200 [-] via_upstream tries=1 c#1; 1 x 21: 200 [-] via_upstream tries=1 e#1; 1 x 22: 200 [-] via_upstream tries=1 a#1; 1 x 23: 200 [-] via_upstream tries=1 c#1; 1 x 2: 200 [-] via_upstream tries=1 b#1; 1 x 3: 200 [-] via_upstream tries=1 d#1; 1 x 4: 200 [-] via_upstream tries=1 e#1; 1 x 5: 200 [-] via_upstream tries=1 b#1; 1 x 6: 200 [-] via_upstream tries=1 d#1; 1 x 7: 200 [-] via_upstream tries=1 e#1; 1 x 8: 200 [-] via_upstream tries=1 c#1; 1 x 9: 200 [-] via_upstream tries=1 d#1']
  places: {a: '127.0.0.1:36229', b: '127.0.0.1:44937', c: '127.0.0.1:34251', d: '127.0.0.1:37787', e: '127.0.0.1:34711'}
'Maglev: keys of ejected hosts':
  input: 28b574139fb69d0b
  lines: ['1 x 0: 500 [-] via_upstream tries=1 b#1; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 200 [-] via_upstream tries=1 d#1; 1 x 12: 200 [-] via_upstream tries=1 d#1; 1 x 13: 200 [-] via_upstream tries=1 e#1; 1 x 14: 200 [-] via_upstream tries=1 a#1; 1 x 15: 200 [-] via_upstream tries=1 d#1; 1 x 16: 200 [-] via_upstream tries=1 e#1; 1 x 17: 200 [-] via_upstream tries=1 a#1; 1 x 18: 200 [-] via_upstream tries=1 e#1; 1 x 19: 200 [-] via_upstream tries=1 a#1; 1 x 1: 200 [-] via_upstream tries=1 d#1; 1 x 20: 200 [-] via_upstream tries=1 d#1; 1 x 21: 200 [-] via_upstream tries=1 e#1; 1 x 22: 200 [-] via_upstream tries=1 e#1; 1 x 23: 200 [-] via_upstream tries=1 a#1; 1 x 2: 500 [-] via_upstream tries=1 c#1; 1 x 3: 200 [-] via_upstream tries=1 d#1; 1 x 4: 200 [-] via_upstream tries=1 e#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 d#1; 1 x 7: 200 [-] via_upstream tries=1 d#1; 1 x 8: 200 [-] via_upstream tries=1 a#1; 1 x 9: 200 [-] via_upstream tries=1 e#1', '1 x 0: 200 [-] via_upstream tries=1 e#1; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 200 [-] via_upstream tries=1 d#1; 1 x 12: 200 [-] via_upstream tries=1 d#1; 1 x 13: 200 [-] via_upstream tries=1 e#1; 1 x 14: 200 [-] via_upstream tries=1 a#1; 1 x 15: 200 [-] via_upstream tries=1 d#1; 1 x 16: 200 [-] via_upstream tries=1 e#1; 1 x 17: 200 [-] via_upstream tries=1 a#1; 1 x 18: 200 [-] via_upstream tries=1 e#1; 1 x 19: 200 [-] via_upstream tries=1 a#1; 1 x 1: 200 [-] via_upstream tries=1 d#1; 1 x 20: 200 [-] via_upstream tries=1 d#1; 1 x 21: 200 [-] via_upstream tries=1 e#1; 1 x 22: 200 [-] via_upstream tries=1 e#1; 1 x 23: 200 [-] via_upstream tries=1 a#1; 1 x 2: 200 [-] via_upstream tries=1 a#1; 1 x 3: 200 [-] via_upstream tries=1 d#1; 1 x 4: 200 [-] via_upstream tries=1 e#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 d#1; 1 x 7: 200 [-] via_upstream tries=1 d#1; 1 x 8: 200 [-] via_upstream tries=1 a#1; 1 x 9: 200 [-] via_upstream tries=1 e#1']
  places: {a: '127.0.0.1:42463', b: '127.0.0.1:35711', c: '127.0.0.1:33761', d: '127.0.0.1:38867', e: '127.0.0.1:46473'}
PUT:
  input: 89d9f870df3e7f2a
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:41645'}
a body that is sent again:
  input: db0189324bfa5c71
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 content-length=None a#2 content-length=None']
  places: {a: '127.0.0.1:45133'}
a body that is too large to be kept:
  input: b01bc08c1d3a1d0f
  lines: ['1 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:40749'}
a budget of half the calls:
  input: f9e5ff5c5dce3e33
  lines: ['2 x 503 [UO] via_upstream tries=1 a#1; 1 x 503 [UO] via_upstream tries=2 a#1 a#2; 1 x 503 [URX] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:39723'}
a caller that Istio does not let speak:
  input: 20d77ae84d5d17a7
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:38883'}
a caller that wants 204 for a timeout:
  input: 9707786fa235f62b
  lines: ['1 x 204 '''' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:36791'}
a caller that wants fewer tries:
  input: 238e312919a2aab4
  lines: ['1 x 503 [URX] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:43091'}
a caller that wants more tries:
  input: f85b06648d4f519e
  lines: ['1 x 503 [URX] via_upstream tries=5 a#1 a#2 a#3 a#4 a#5']
  places: {a: '127.0.0.1:39091'}
a caller that wants no retries:
  input: c4f6be487dab4aee
  lines: ['1 x 503 [URX] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:34543'}
a caller whose timeout is no number:
  input: 84a56250b91c6a96
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:39279'}
a caller without a timeout:
  input: d268acc7e420a6ce
  lines: ['1 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:33173'}
a caller's codes among the route's:
  input: 73c6d705b53c7b4a
  lines: ['1 x 200 [-] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:33543'}
a caller's own gRPC retries:
  input: 2f5795cb52f9b217
  lines: ['1 x 200/0 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:45689'}
a caller's own headers to try again for:
  input: ac74baa05ce595a2
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:44443'}
a caller's own retries:
  input: 0c940c32ca8d228b
  lines: ['1 x 200 [-] via_upstream tries=4 a#1 x-envoy-retry-on=None x-envoy-max-retries=None a#2 x-envoy-retry-on=None x-envoy-max-retries=None a#3 x-envoy-retry-on=None x-envoy-max-retries=None a#4 x-envoy-retry-on=None x-envoy-max-retries=None']
  places: {a: '127.0.0.1:41029'}
a caller's own retries without a policy:
  input: a4c28b2f6f2e2645
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:41545'}
a caller's own status codes:
  input: cc1aac09cefe105e
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:36093'}
a caller's own time for a try:
  input: 08ea1f40b3c69ce1
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:37435'}
a caller's own timeout:
  input: 2cda016bcf2c3da5
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:33003'}
a caller's time for a try that is longer than the timeout:
  input: b5821b6e639f54df
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1 x-envoy-expected-rq-timeout-ms=200']
  places: {a: '127.0.0.1:41395'}
a caller's unknown words:
  input: b3895edc96ce4d2d
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:43829'}
a connection for each call:
  input: 99daa35c0e52fbad
  lines: ['4 x 200 [-] via_upstream tries=1 a#1', 4 connections to a]
  places: {a: '127.0.0.1:40451'}
a connection that its server was closing:
  input: 832db8cf1dde4888
  lines: ['1 x 200 [-] via_upstream tries=1 a#1', '1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1', '1 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:38925'}
a copy:
  input: 06ce3f423eb7fea0
  lines: ['3 x 200 [-] via_upstream tries=1 a#1 host=a-copy.test x-envoy-internal=None x-envoy-expected-rq-timeout-ms=None copy#1 host=a-copy.test x-envoy-internal=true x-envoy-expected-rq-timeout-ms=None']
  places: {a: '127.0.0.1:41591', copy: '127.0.0.1:33541'}
a copy by HTTP/2:
  input: c72aa73fa7043868
  lines: ['2 x 200 [-] via_upstream tries=1 a#1 host=a-copy-by-http-2.test x-envoy-internal=None x-envoy-expected-rq-timeout-ms=None copy#1 host=a-copy-by-http-2.test x-envoy-internal=true x-envoy-expected-rq-timeout-ms=None']
  places: {a: '127.0.0.1:43639', copy: '127.0.0.1:33311'}
a copy for nobody:
  input: 077824c35d4731a9
  lines: ['3 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:32963', copy: '127.0.0.1:38335'}
a copy is not sent again:
  input: d1ef7c9080e3a5c9
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 copy#1']
  places: {a: '127.0.0.1:37479', copy: '127.0.0.1:40153'}
a copy of a body:
  input: 5f012d8a1b793ead
  lines: ['2 x 200 [-] via_upstream tries=1 a#1 content-length=None copy#1 content-length=None']
  places: {a: '127.0.0.1:41397', copy: '127.0.0.1:42655'}
a copy of a call for which all are ejected:
  input: 9402704a7bf34a58
  lines: ['2 x 500 [-] via_upstream tries=1 a#1 copy#1', '1 x 503 ''no healthy upstream'' [UH] no_healthy_upstream tries=1']
  places: {a: '127.0.0.1:40527', copy: '127.0.0.1:40859'}
a copy of a call that has no room:
  input: faf9d05796c10acf
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 copy#1; 1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1 copy#1']
  places: {a: '127.0.0.1:37975', copy: '127.0.0.1:40625'}
a copy of a call that is tried again:
  input: e36aca6a0d6c7470
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2 copy#1']
  places: {a: '127.0.0.1:40979', copy: '127.0.0.1:43313'}
a copy of a call to nobody:
  input: 56c882e6d84ec433
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. retried and the latest reset reason: remote connection failure'' [UF,URX] upstream_reset_before_response_started{remote_connection_failure tries=3 copy#1']
  places: {a: '127.0.0.1:47485', copy: '127.0.0.1:46465'}
a copy of a gRPC call:
  input: fd090d5aa8848d3b
  lines: ['2 x 200/0 [-] via_upstream tries=1 a#1 host=a-copy-of-a-grpc-call.test x-envoy-internal=None x-envoy-expected-rq-timeout-ms=None copy#1 host=a-copy-of-a-grpc-call.test x-envoy-internal=true x-envoy-expected-rq-timeout-ms=None']
  places: {a: '127.0.0.1:40317', copy: '127.0.0.1:33127'}
a copy of a rewritten call:
  input: 127155b327627340
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 host=shop x-envoy-original-path=/old/x copy#1 host=shop x-envoy-original-path=/old/x']
  places: {a: '127.0.0.1:33231', copy: '127.0.0.1:36365'}
a copy of half the calls:
  input: c111e64e37e26bd8
  lines: ['some x 200 [-] via_upstream tries=1 any#1; some x 200 [-] via_upstream tries=1 any#1 any#1']
  places: {a: '127.0.0.1:35795', copy: '127.0.0.1:35671'}
  shares: {a: 400, copy: 212}
a copy of no call:
  input: 3cffd4ffcb7c849b
  lines: ['5 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:34551', copy: '127.0.0.1:45871'}
a copy that fails:
  input: aaeb477ea8055b36
  lines: ['3 x 200 [-] via_upstream tries=1 a#1 copy#1']
  places: {a: '127.0.0.1:46387', copy: '127.0.0.1:33027'}
a copy that is reset:
  input: ecffc0d2d37721b6
  lines: ['3 x 200 [-] via_upstream tries=1 a#1 copy#1']
  places: {a: '127.0.0.1:35293', copy: '127.0.0.1:36561'}
a copy, and a timeout:
  input: d8422ec575031f47
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 host=a-copy-and-a-timeout.test x-envoy-internal=None x-envoy-expected-rq-timeout-ms=3000 copy#1 host=a-copy-and-a-timeout.test x-envoy-internal=true x-envoy-expected-rq-timeout-ms=3000']
  places: {a: '127.0.0.1:36871', copy: '127.0.0.1:44173'}
a delay before an abort:
  input: 0a8c03c3a2e571b1
  lines: ['1 x 500 ''fault filter abort'' [DI,FI] fault_filter_abort tries=0']
  places: {a: '127.0.0.1:45043'}
a delay, and a timeout that is shorter:
  input: 4997c1a894ed4122
  lines: ['1 x 200 [DI] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:42025'}
a gRPC call to nobody:
  input: 0e5e0688afd4f282
  lines: ['1 x 200/14 '''' [UF,URX] upstream_reset_before_response_started{remote_connection_failure tries=3']
  places: {a: '127.0.0.1:47219'}
a gRPC call's own time:
  input: 699837a86e314e76
  lines: ['1 x 200/4 '''' [-] max_duration_timeout tries=1 a#1']
  places: {a: '127.0.0.1:41307'}
a gRPC call's own time, and a longer timeout:
  input: 4da35a03f93821ad
  lines: ['1 x 200/4 '''' [-] max_duration_timeout tries=1 a#1 grpc-timeout=200m']
  places: {a: '127.0.0.1:42493'}
a gRPC call's own time, and a shorter timeout:
  input: e6fb57fc68e866d1
  lines: ['1 x 200/4 '''' [-] max_duration_timeout tries=1 a#1 grpc-timeout=200m']
  places: {a: '127.0.0.1:45893'}
a gRPC call's own time, heard in time:
  input: 9b58eb7f38f3c1bf
  lines: ['1 x 200/0 [-] via_upstream tries=1 a#1 grpc-timeout=2000m x-envoy-expected-rq-timeout-ms=None']
  places: {a: '127.0.0.1:38257'}
a host comes back:
  input: 77720f630d52af79
  lines: ['7 x 200 [-] via_upstream tries=1 b#1; 3 x 500 [-] via_upstream tries=1 a#1', '10 x 200 [-] via_upstream tries=1 b#1', '5 x 200 [-] via_upstream tries=1 a#1; 5 x 200 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:34487', b: '127.0.0.1:44967'}
a host that is slow gets less:
  input: ca218a0070edb966
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:40921', b: '127.0.0.1:41275'}
  shares: {a: 207, b: 193}
a key's host fails, and another is asked:
  input: 6256ec307b1ea822
  lines: ['1 x 0: 200 [-] via_upstream tries=1 a#1; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 200 [-] via_upstream tries=1 d#1; 1 x 12: 200 [-] via_upstream tries=2 b#1 d#2; 1 x 13: 200 [-] via_upstream tries=2 b#1 d#2; 1 x 14: 200 [-] via_upstream tries=1 a#1; 1 x 15: 200 [-] via_upstream tries=1 a#1; 1 x 16: 200 [-] via_upstream tries=1 a#1; 1 x 17: 200 [-] via_upstream tries=1 d#1; 1 x 18: 200 [-] via_upstream tries=3 c#1 b#2 e#3; 1 x 19: 200 [-] via_upstream tries=1 a#1; 1 x 1: 200 [-] via_upstream tries=2 c#1 d#2; 1 x 20: 200 [-] via_upstream tries=2 b#1 a#2; 1 x 21: 200 [-] via_upstream tries=1 e#1; 1 x 22: 200 [-] via_upstream tries=1 a#1; 1 x 23: 200 [-] via_upstream tries=1 e#1; 1 x 2: 200 [-] via_upstream tries=2 c#1 e#2; 1 x 3: 200 [-] via_upstream tries=1 e#1; 1 x 4: 200 [-] via_upstream tries=2 b#1 a#2; 1 x 5: 200 [-] via_upstream tries=1 d#1; 1 x 6: 200 [-] via_upstream tries=2 b#1 d#2; 1 x 7: 200 [-] via_upstream tries=1 a#1; 1 x 8: 200 [-] via_upstream tries=3 b#1 c#2 a#3; 1 x 9: 200 [-] via_upstream tries=1 e#1']
  places: {a: '127.0.0.1:43455', b: '127.0.0.1:45315', c: '127.0.0.1:35655', d: '127.0.0.1:39991', e: '127.0.0.1:39959'}
a limit lets the next one in:
  input: 378d04a6e89b68e3
  lines: ['1 x 200 [-] via_upstream tries=1 a#1; 1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1', '1 x 200 [-] via_upstream tries=1 a#1; 1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1']
  places: {a: '127.0.0.1:41913'}
a query parameter:
  input: 28e9382807297f4f
  lines: ['1 x 0: 200 [-] via_upstream tries=1 d#1; 1 x 10: 200 [-] via_upstream tries=1 c#1; 1 x 11: 200 [-] via_upstream tries=1 e#1; 1 x 12: 200 [-] via_upstream tries=1 c#1; 1 x 13: 200 [-] via_upstream tries=1 a#1; 1 x 14: 200 [-] via_upstream tries=1 c#1; 1 x 15: 200 [-] via_upstream tries=1 c#1; 1 x 1: 200 [-] via_upstream tries=1 e#1; 1 x 2: 200 [-] via_upstream tries=1 a#1; 1 x 3: 200 [-] via_upstream tries=1 d#1; 1 x 4: 200 [-] via_upstream tries=1 d#1; 1 x 5: 200 [-] via_upstream tries=1 c#1; 1 x 6: 200 [-] via_upstream tries=1 c#1; 1 x 7: 200 [-] via_upstream tries=1 e#1; 1 x 8: 200 [-] via_upstream tries=1 b#1; 1 x 9: 200 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:35667', b: '127.0.0.1:36271', c: '127.0.0.1:34355', d: '127.0.0.1:32807', e: '127.0.0.1:36937'}
a rate limit's answer stays:
  input: 033316604ccf7c99
  lines: ['1 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:39175'}
a rate limit's answer, when asked for:
  input: d8f1194030e98ec1
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:45355'}
a redirect is an answer:
  input: 2254678776b1c5c4
  lines: ['1 x 302 location=/x [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:35315'}
a ring:
  input: 26db32a2b32c2393
  lines: ['1 x 0: 200 [-] via_upstream tries=1 d#1; 1 x 10: 200 [-] via_upstream tries=1 b#1; 1 x 11: 200 [-] via_upstream tries=1 b#1; 1 x 12: 200 [-] via_upstream tries=1 a#1; 1 x 13: 200 [-] via_upstream tries=1 b#1; 1 x 14: 200 [-] via_upstream tries=1 e#1; 1 x 15: 200 [-] via_upstream tries=1 d#1; 1 x 16: 200 [-] via_upstream tries=1 a#1; 1 x 17: 200 [-] via_upstream tries=1 a#1; 1 x 18: 200 [-] via_upstream tries=1 b#1; 1 x 19: 200 [-] via_upstream tries=1 c#1; 1 x 1: 200 [-] via_upstream tries=1 c#1; 1 x 20: 200 [-] via_upstream tries=1 e#1; 1 x 21: 200 [-] via_upstream tries=1 d#1; 1 x 22: 200 [-] via_upstream tries=1 d#1; 1 x 23: 200 [-] via_upstream tries=1 a#1; 1 x 2: 200 [-] via_upstream tries=1 b#1; 1 x 3: 200 [-] via_upstream tries=1 d#1; 1 x 4: 200 [-] via_upstream tries=1 a#1; 1 x 5: 200 [-] via_upstream tries=1 b#1; 1 x 6: 200 [-] via_upstream tries=1 d#1; 1 x 7: 200 [-] via_upstream tries=1 c#1; 1 x 8: 200 [-] via_upstream tries=1 a#1; 1 x 9: 200 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:44585', b: '127.0.0.1:36793', c: '127.0.0.1:43997', d: '127.0.0.1:40047', e: '127.0.0.1:41399'}
a slow answer in time:
  input: 6ca47230a6445700
  lines: ['1 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:42363'}
a slow copy:
  input: 704d5ff3bf1709ed
  lines: ['3 x 200 [-] via_upstream tries=1 a#1 copy#1']
  places: {a: '127.0.0.1:33759', copy: '127.0.0.1:40373'}
a status code among words:
  input: c04b107ff762c7fa
  lines: ['1 x 200 [-] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:40877'}
a status code by itself:
  input: f7a13b061a383cdb
  lines: ['1 x 200 [-] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:43129'}
a timeout:
  input: 2a4fbd03fd0059ff
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:36977'}
a timeout after the answer has begun:
  input: 641c18af66630852
  lines: ['1 x no answer [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:36081'}
a timeout of a gRPC call:
  input: 17a319ab5a5bb76d
  lines: ['1 x 200/14 '''' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:36289'}
a timeout of all tries together:
  input: cf99be73eb13b3ba
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:41035'}
a timeout while waiting to try again:
  input: cc9be41a5a0ea606
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1 x-envoy-expected-rq-timeout-ms=300']
  places: {a: '127.0.0.1:38113'}
a try that is as long as the timeout:
  input: efaaa18d218cba23
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:38303'}
a try that nobody makes again:
  input: 333a8a9e925f50c8
  lines: ['1 x 504 ''upstream request timeout'' [UT] upstream_per_try_timeout tries=1 a#1']
  places: {a: '127.0.0.1:37693'}
a try without an answer in time:
  input: 5bc111563622d147
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:40487'}
all to none:
  input: 19bd0d8e3ca23a9d
  lines: ['40 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:40085', new: '127.0.0.1:42915'}
all words of Envoy:
  input: 531a215cd80d0dd3
  lines: ['1 x 200 [-] via_upstream tries=4 a#1 a#2 a#3 a#4']
  places: {a: '127.0.0.1:35697'}
an abort:
  input: 346ec690eb22432f
  lines: ['1 x 418 ''fault filter abort'' [FI] fault_filter_abort tries=0']
  places: {a: '127.0.0.1:40249'}
an abort is not copied:
  input: a2f1ae1220f57d03
  lines: ['1 x 503 ''fault filter abort'' [FI] fault_filter_abort tries=0']
  places: {a: '127.0.0.1:42275', copy: '127.0.0.1:39771'}
an abort is not tried again:
  input: dfe2ed3af9a6b405
  lines: ['1 x 503 ''fault filter abort'' [FI] fault_filter_abort tries=0']
  places: {a: '127.0.0.1:46103'}
an abort of a gRPC call:
  input: 2b3fe9a3e9da1050
  lines: ['1 x 200/14 '''' [FI] fault_filter_abort tries=0']
  places: {a: '127.0.0.1:36279'}
an answer before the end of a body:
  input: 0abaffd4ca6801b2
  lines: ['1 x 413 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:34767'}
an ejection between two tries:
  input: a11f7137974315cc
  lines: ['some x 200 [-] via_upstream tries=1 host1#1; some x 200 [-] via_upstream tries=2 host1#1 host2#2']
  places: {a: '127.0.0.1:45123', b: '127.0.0.1:39531'}
an old connection ends its call:
  input: b9dc5db0f86da895
  lines: ['2 x 200 [-] via_upstream tries=1 a#1', 2 connections to a]
  places: {a: '127.0.0.1:43527'}
both hosts have failed already:
  input: d9df212df48829e2
  lines: ['some x 503 [URX] via_upstream tries=5 host1#1 host2#2 host2#3 host2#4 host2#5']
  places: {a: '127.0.0.1:41843', b: '127.0.0.1:35673'}
by default a 500 is an answer:
  input: c60b01fcb8e348db
  lines: ['1 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:41549'}
by default a 503 is an answer:
  input: 5a9f2ef451a8de05
  lines: ['1 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:38341'}
by default a gRPC call that is CANCELLED:
  input: 6031ca525f1f2a82
  lines: ['1 x 200/0 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:41219'}
by default a gRPC call that is INTERNAL:
  input: 31594e22ec6fe882
  lines: ['1 x 200/13 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:42637'}
by default a gRPC call that is UNAVAILABLE:
  input: 43ba8c12a67eeda2
  lines: ['1 x 200/0 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:46559'}
by default a gRPC call that is UNAVAILABLE at its end:
  input: cef4db33af0729b5
  lines: ['1 x 200/14 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:33973'}
by default a refused connection is tried again:
  input: 315e9a796d7ab3f6
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. retried and the latest reset reason: remote connection failure'' [UF,URX] upstream_reset_before_response_started{remote_connection_failure tries=3']
  places: {a: '127.0.0.1:49837'}
by default a refused connection leads elsewhere:
  input: bdef9c199a6abf2c
  lines: ['some x 200 [-] via_upstream tries=1 host1#1; some x 200 [-] via_upstream tries=2 host1#2']
  places: {a: '127.0.0.1:43359', b: '127.0.0.1:42719', c: '127.0.0.1:35881'}
by default a reset is a failure:
  input: 858737e4b0393b28
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:34153'}
'connect-failure: a reset':
  input: 7fcbb173e11223bf
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:44823'}
errors of calls that were under way:
  input: 287c86c3f3f2c32b
  lines: ['6 x 200 [-] via_upstream tries=1 b#1; 6 x 500 [-] via_upstream tries=1 a#1', '6 x 200 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:35487', b: '127.0.0.1:40383'}
few near ones are well, with a least:
  input: cdbe8f69aeeeff5f
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:33765', b: '127.0.0.1:43719', c: '127.0.0.1:35059', d: '127.0.0.1:36521', e: '127.0.0.1:37145'}
  shares: {a: 0, b: 0, c: 141, d: 141, e: 118}
gRPC statuses at the end do not:
  input: ca3156e39eb3ae5b
  lines: ['6 x 200/0 [-] via_upstream tries=1 b#1; 6 x 200/14 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:40957', b: '127.0.0.1:39299'}
'gRPC: 5xx heeds no gRPC status':
  input: e61d16eb02b58016
  lines: ['1 x 200/14 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:44843'}
'gRPC: a reset':
  input: 2f878bf837545076
  lines: ['1 x 200/14 '''' [UR] upstream_reset_before_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:34029'}
'gRPC: an HTTP status':
  input: bc835884fea4e9ef
  lines: ['1 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:44215'}
'gRPC: tries without an answer in time':
  input: 439724641bb72e37
  lines: ['1 x 200/14 '''' [UT] upstream_per_try_timeout tries=1 a#1']
  places: {a: '127.0.0.1:38073'}
'gRPC: what a backend is told of the timeout':
  input: 96351d1e8ba8ae79
  lines: ['1 x 200/0 [-] via_upstream tries=1 a#1 grpc-timeout=None x-envoy-expected-rq-timeout-ms=3000']
  places: {a: '127.0.0.1:43395'}
'gateway errors: 500 is none':
  input: e7998d870bb008dd
  lines: ['10 x 200 [-] via_upstream tries=1 b#1; 10 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:36241', b: '127.0.0.1:33703'}
'gateway errors: timeouts':
  input: 0b0e8e7abff3f17a
  lines: ['6 x 200 [-] via_upstream tries=1 b#1; 2 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:34005', b: '127.0.0.1:36651'}
'gateway-error: 502 and 504':
  input: 94daab91ddfa5c33
  lines: ['1 x 200 [-] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:37853'}
'gateway-error: a 500':
  input: 5f8676d30df19463
  lines: ['1 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:33295'}
'gateway-error: a reset':
  input: 5d4cc8d90eebb0f0
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:38499'}
half are healthy, which is enough:
  input: 022cdc4ff697a054
  lines: ['7 x 200 [-] via_upstream tries=1 b#1; 3 x 500 [-] via_upstream tries=1 a#1', '10 x 200 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:38689', b: '127.0.0.1:34219'}
hosts that have failed may be asked again:
  input: b2c1cc88bba7f41b
  lines: ['some x 503 [URX] via_upstream tries=4 host1#1 host2#2 host1#3 host2#4']
  places: {a: '127.0.0.1:41971', b: '127.0.0.1:42921'}
internal:
  input: 8c64c5b82f00ac44
  lines: ['1 x 200/0 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:35521'}
'internal: never better':
  input: f5163a0806b9daf2
  lines: ['1 x 200/13 [URX] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:36719'}
keys by HTTP/2:
  input: 03cef153910d23d8
  lines: ['1 x 0: 200 [-] via_upstream tries=1 c#1; 1 x 10: 200 [-] via_upstream tries=1 c#1; 1 x 11: 200 [-] via_upstream tries=1 b#1; 1 x 12: 200 [-] via_upstream tries=1 b#1; 1 x 13: 200 [-] via_upstream tries=1 b#1; 1 x 14: 200 [-] via_upstream tries=1 d#1; 1 x 15: 200 [-] via_upstream tries=1 d#1; 1 x 16: 200 [-] via_upstream tries=1 e#1; 1 x 17: 200 [-] via_upstream tries=1 b#1; 1 x 18: 200 [-] via_upstream tries=1 c#1; 1 x 19: 200 [-] via_upstream tries=1 d#1; 1 x 1: 200 [-] via_upstream tries=1 a#1; 1 x 20: 200 [-] via_upstream tries=1 b#1; 1 x 21: 200 [-] via_upstream tries=1 a#1; 1 x 22: 200 [-] via_upstream tries=1 c#1; 1 x 23: 200 [-] via_upstream tries=1 c#1; 1 x 2: 200 [-] via_upstream tries=1 b#1; 1 x 3: 200 [-] via_upstream tries=1 e#1; 1 x 4: 200 [-] via_upstream tries=1 b#1; 1 x 5: 200 [-] via_upstream tries=1 b#1; 1 x 6: 200 [-] via_upstream tries=1 d#1; 1 x 7: 200 [-] via_upstream tries=1 c#1; 1 x 8: 200 [-] via_upstream tries=1 a#1; 1 x 9: 200 [-] via_upstream tries=1 c#1']
  places: {a: '127.0.0.1:41273', b: '127.0.0.1:34113', c: '127.0.0.1:39037', d: '127.0.0.1:35309', e: '127.0.0.1:41899'}
keys in two places:
  input: 18a13f8d62e0deee
  lines: ['1 x 0: 200 [-] via_upstream tries=1 a#1; 1 x 10: 200 [-] via_upstream tries=1 b#1; 1 x 11: 200 [-] via_upstream tries=1 c#1; 1 x 12: 200 [-] via_upstream tries=1 a#1; 1 x 13: 200 [-] via_upstream tries=1 c#1; 1 x 14: 200 [-] via_upstream tries=1 c#1; 1 x 15: 200 [-] via_upstream tries=1 d#1; 1 x 16: 200 [-] via_upstream tries=1 c#1; 1 x 17: 200 [-] via_upstream tries=1 c#1; 1 x 18: 200 [-] via_upstream tries=1 a#1; 1 x 19: 200 [-] via_upstream tries=1 d#1; 1 x 1: 200 [-] via_upstream tries=1 d#1; 1 x 20: 200 [-] via_upstream tries=1 a#1; 1 x 21: 200 [-] via_upstream tries=1 d#1; 1 x 22: 200 [-] via_upstream tries=1 b#1; 1 x 23: 200 [-] via_upstream tries=1 b#1; 1 x 2: 200 [-] via_upstream tries=1 b#1; 1 x 3: 200 [-] via_upstream tries=1 d#1; 1 x 4: 200 [-] via_upstream tries=1 d#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 d#1; 1 x 7: 200 [-] via_upstream tries=1 d#1; 1 x 8: 200 [-] via_upstream tries=1 d#1; 1 x 9: 200 [-] via_upstream tries=1 d#1']
  places: {a: '127.0.0.1:40907', b: '127.0.0.1:46481', c: '127.0.0.1:38951', d: '127.0.0.1:44225', e: '127.0.0.1:33763'}
keys when half of the near hosts are ill:
  input: 5c5d4731c2f431b2
  lines: [prelude, '1 x 0: 200 [-] via_upstream tries=1 a#1; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 200 [-] via_upstream tries=1 a#1; 1 x 12: 200 [-] via_upstream tries=1 c#1; 1 x 13: 200 [-] via_upstream tries=1 a#1; 1 x 14: 200 [-] via_upstream tries=1 a#1; 1 x 15: 200 [-] via_upstream tries=1 a#1; 1 x 16: 200 [-] via_upstream tries=1 a#1; 1 x 17: 200 [-] via_upstream tries=1 a#1; 1 x 18: 200 [-] via_upstream tries=1 a#1; 1 x 19: 200 [-] via_upstream tries=1 a#1; 1 x 1: 200 [-] via_upstream tries=1 a#1; 1 x 20: 200 [-] via_upstream tries=1 a#1; 1 x 21: 200 [-] via_upstream tries=1 d#1; 1 x 22: 200 [-] via_upstream tries=1 a#1; 1 x 23: 200 [-] via_upstream tries=1 a#1; 1 x 24: 200 [-] via_upstream tries=1 a#1; 1 x 25: 200 [-] via_upstream tries=1 a#1; 1 x 26: 200 [-] via_upstream tries=1 a#1; 1 x 27: 200 [-] via_upstream tries=1 a#1; 1 x 28: 200 [-] via_upstream tries=1 a#1; 1 x 29: 200 [-] via_upstream tries=1 a#1; 1 x 2: 200 [-] via_upstream tries=1 a#1; 1 x 30: 200 [-] via_upstream tries=1 a#1; 1 x 31: 200 [-] via_upstream tries=1 c#1; 1 x 32: 200 [-] via_upstream tries=1 a#1; 1 x 33: 200 [-] via_upstream tries=1 a#1; 1 x 34: 200 [-] via_upstream tries=1 a#1; 1 x 35: 200 [-] via_upstream tries=1 a#1; 1 x 36: 200 [-] via_upstream tries=1 a#1; 1 x 37: 200 [-] via_upstream tries=1 a#1; 1 x 38: 200 [-] via_upstream tries=1 c#1; 1 x 39: 200 [-] via_upstream tries=1 c#1; 1 x 3: 200 [-] via_upstream tries=1 c#1; 1 x 4: 200 [-] via_upstream tries=1 a#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 a#1; 1 x 7: 200 [-] via_upstream tries=1 a#1; 1 x 8: 200 [-] via_upstream tries=1 a#1; 1 x 9: 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:38843', b: '127.0.0.1:40103', c: '127.0.0.1:45531', d: '127.0.0.1:36397', e: '127.0.0.1:35993'}
limits and one connection:
  input: 7767de2a8122e683
  lines: ['3 x 200 [-] via_upstream tries=1 a#1; 2 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1']
  places: {a: '127.0.0.1:38857'}
nine to one:
  input: 594fcf2892c03967
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:35893', new: '127.0.0.1:33007'}
  shares: {a: 364, new: 36}
'no retries: a refused connection':
  input: 490f91b9e355d6ba
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote connection failure'' [UF] upstream_reset_before_response_started{remote_connection_failure tries=1']
  places: {a: '127.0.0.1:39013'}
nobody else is there:
  input: fdbd5ccf12476f32
  lines: ['3 x 500 [-] via_upstream tries=1 a#1; 17 x 503 ''no healthy upstream'' [UH] no_healthy_upstream tries=1']
  places: {a: '127.0.0.1:38483'}
nobody is there to connect to, for several:
  input: b947b870ba8fc2d4
  lines: ['4 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote connection failure'' [UF] upstream_reset_before_response_started{remote_connection_failure tries=1']
  places: {a: '127.0.0.1:37887'}
nobody stays by a cookie yet:
  input: 04eeb2279d2b6aee
  lines: ['1 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6MzczOTM="; Path=/; HttpOnly [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:37393'}
one call may wait:
  input: fba92f9126b94afb
  lines: ['2 x 200 x-envoy-overloaded=None content-type=None [-] via_upstream tries=1 a#1; 2 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' x-envoy-overloaded=true content-type=text/plain [UO] upstream_reset_before_response_started{overflow tries=1']
  places: {a: '127.0.0.1:34353'}
'other codes: an answer that is none of them ends a row':
  input: 1ad817382c9e6a78
  lines: ['10 x 200 [-] via_upstream tries=1 b#1; 7 x 429 [-] via_upstream tries=1 a#1; 3 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:34057', b: '127.0.0.1:42253'}
'other codes: gRPC without a status':
  input: a4a45e4d49fd24a8
  lines: ['6 x 200 [-] via_upstream tries=1 a#1; 6 x 200/0 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:37133', b: '127.0.0.1:40683'}
pending calls by HTTP/2:
  input: 399b7cc37431ca5f
  lines: ['4 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:36979'}
refused connections are errors:
  input: 29550b2b5b40a8ac
  lines: ['17 x 200 [-] via_upstream tries=1 b#1; 3 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote connection failure'' [UF] upstream_reset_before_response_started{remote_connection_failure tries=1']
  places: {a: '127.0.0.1:36613', b: '127.0.0.1:43133'}
'refused-stream: a reset stream':
  input: e6aecc7158d7f270
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote reset'' [UR] upstream_reset_before_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:35817'}
'reset-before-request: a refused connection':
  input: d1f20dc1556c4092
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. retried and the latest reset reason: remote connection failure'' [UF,URX] upstream_reset_before_response_started{remote_connection_failure tries=2']
  places: {a: '127.0.0.1:39503'}
'reset-before-request: a reset after it':
  input: 5e1aca82c56c9f24
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:44573'}
'reset: a 503':
  input: 6a21f4e9f406edb1
  lines: ['1 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:44691'}
'reset: a refused connection':
  input: 3e7c111ec8affdb9
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. retried and the latest reset reason: remote connection failure'' [UF,URX] upstream_reset_before_response_started{remote_connection_failure tries=2']
  places: {a: '127.0.0.1:46491'}
'reset: a reset':
  input: b47effbc524e6a72
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:41151'}
'reset: after the answer has begun':
  input: f01d8ddc71fbacec
  lines: ['1 x no answer [UPE] upstream_reset_after_response_started{protocol_error tries=1 a#1']
  places: {a: '127.0.0.1:45745'}
resource-exhausted and deadline-exceeded:
  input: a63593c31c2be4b9
  lines: ['1 x 200/0 [-] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:43773'}
'retriable-4xx: a 404':
  input: 81456e892a28eadd
  lines: ['1 x 404 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:36319'}
'retriable-4xx: a 409':
  input: 08ca3f4e359e163d
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:34743'}
retries count among requests:
  input: b6fd1f59629d0976
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:44181'}
'split: answers are answers':
  input: 475a69f3c03231ef
  lines: ['17 x 200 [-] via_upstream tries=1 b#1; 3 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:36263', b: '127.0.0.1:36153'}
'split: nobody says how many':
  input: 87a64fdcd07337cc
  lines: ['15 x 200 [-] via_upstream tries=1 b#1; 5 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote connection failure'' [UF] upstream_reset_before_response_started{remote_connection_failure tries=1']
  places: {a: '127.0.0.1:49537', b: '127.0.0.1:37875'}
staying by HTTP/2:
  input: c4828a4dd6028879
  lines: ['2 x 200 set-cookie=None [-] via_upstream tries=1 a#1', '2 x 200 set-cookie=None [-] via_upstream tries=1 b#1', '2 x 200 set-cookie=None [-] via_upstream tries=1 c#1']
  places: {a: '127.0.0.1:40363', b: '127.0.0.1:36373', c: '127.0.0.1:39691', d: '127.0.0.1:34775', e: '127.0.0.1:36823'}
staying by a cookie:
  input: 01b8384d26d8f1c2
  lines: ['4 x 200 set-cookie=None [-] via_upstream tries=1 a#1', '4 x 200 set-cookie=None [-] via_upstream tries=1 b#1', '4 x 200 set-cookie=None [-] via_upstream tries=1 c#1', '4 x 200 set-cookie=None [-] via_upstream tries=1 d#1', '4 x 200 set-cookie=None [-] via_upstream tries=1 e#1']
  places: {a: '127.0.0.1:33913', b: '127.0.0.1:38049', c: '127.0.0.1:43679', d: '127.0.0.1:35457', e: '127.0.0.1:46389'}
staying by a header:
  input: 0a70091b2b986396
  lines: ['4 x 200 x-stay=None [-] via_upstream tries=1 a#1', '4 x 200 x-stay=None [-] via_upstream tries=1 b#1', '4 x 200 x-stay=None [-] via_upstream tries=1 c#1', '4 x 200 x-stay=None [-] via_upstream tries=1 d#1', '4 x 200 x-stay=None [-] via_upstream tries=1 e#1']
  places: {a: '127.0.0.1:40577', b: '127.0.0.1:40397', c: '127.0.0.1:37215', d: '127.0.0.1:43255', e: '127.0.0.1:40483'}
staying goes before hashing:
  input: 87426c8a3394e252
  lines: ['3 x 200 [-] via_upstream tries=1 a#1', '3 x 200 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:44505', b: '127.0.0.1:45157', c: '127.0.0.1:37739', d: '127.0.0.1:44923', e: '127.0.0.1:44031'}
staying with a host that fails:
  input: c53990d8498f6540
  lines: ['2 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6NDMzNTc="; Path=/; HttpOnly [-] via_upstream tries=2 a#1 b#2']
  places: {a: '127.0.0.1:45171', b: '127.0.0.1:43357'}
staying with a host that has gone:
  input: 021efb688bc4f3e7
  lines: ['2 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6NDAyMTc="; Path=/; HttpOnly [-] via_upstream tries=2 b#2']
  places: {a: '127.0.0.1:48173', b: '127.0.0.1:40217'}
staying with a host that is ejected:
  input: 767b1bc00ad37294
  lines: ['2 x 503 set-cookie=None [-] via_upstream tries=1 a#1', '3 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6MzY2NzU="; Path=/; HttpOnly [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:32901', b: '127.0.0.1:36675'}
staying, and a host that nobody knows:
  input: dd00b16e2f7539b6
  lines: ['1 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6MzgwOTc="; Path=/; HttpOnly [-] via_upstream tries=1 a#1', '1 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6MzgwOTc="; Path=/; HttpOnly [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:38097'}
streams and requests of a connection:
  input: 7a98851cd797871e
  lines: ['6 x 200 [-] via_upstream tries=1 a#1', 3 connections to a]
  places: {a: '127.0.0.1:39981'}
ten percent by default:
  input: d96bef2013eef29a
  lines: ['10 x 200 [-] via_upstream tries=1 b#1; 10 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:45801', b: '127.0.0.1:45091'}
the host that has failed is named again and again:
  input: 06d1c276edde09af
  lines: ['1 x 503 [URX] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:40757', b: '127.0.0.1:41247'}
three errors in a row:
  input: 8969fa3f2485de0d
  lines: ['17 x 200 [-] via_upstream tries=1 b#1; 3 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:40915', b: '127.0.0.1:45383'}
three places, each half ill, and a least:
  input: b503a8414dd02a57
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a1: '127.0.0.1:39707', a2: '127.0.0.1:33053', b1: '127.0.0.1:35331', b2: '127.0.0.1:38693', c1: '127.0.0.1:34627', c2: '127.0.0.1:42863'}
  shares: {a1: 295, a2: 0, b1: 105, b2: 0}
tries stay with the service that was chosen:
  input: 26d9f74d08825d0c
  lines: ['some x 503 [URX] via_upstream tries=2 host1#1 host1#2']
  places: {a: '127.0.0.1:45139', new: '127.0.0.1:36795'}
tries without an answer in time:
  input: b5f49fc6b885823a
  lines: ['1 x 504 ''upstream request timeout'' [URX,UT] upstream_per_try_timeout tries=2 a#1 a#2']
  places: {a: '127.0.0.1:35217'}
two alike:
  input: f420237c0734d1b0
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:33497', b: '127.0.0.1:41947'}
  shares: {a: 195, b: 205}
two copies:
  input: 67778b834ab5837a
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 copy#1 new#1']
  places: {a: '127.0.0.1:45511', copy: '127.0.0.1:46129', new: '127.0.0.1:34769'}
two streams a connection:
  input: 2cf3881eedea8960
  lines: ['4 x 200 [-] via_upstream tries=1 a#1', 2 connections to a]
  places: {a: '127.0.0.1:40007'}
weights of hosts in places that weigh:
  input: 8b841ed7c056f614
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:43785', b: '127.0.0.1:34527', c: '127.0.0.1:41671', d: '127.0.0.1:44227'}
  shares: {a: 180, b: 60, c: 80, d: 80}
weights, and one is ejected:
  input: 35d50094fcfa3f44
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:43543', b: '127.0.0.1:34837', c: '127.0.0.1:37571'}
  shares: {a: 0, b: 300, c: 100}
weights, and other hosts:
  input: ac2facfc3aa31b14
  lines: ['some x 503 [URX] via_upstream tries=2 host1#1 host2#2']
  places: {a: '127.0.0.1:34913', b: '127.0.0.1:35427'}
what a backend is told of the time for a try:
  input: 21569140056cd801
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 x-envoy-expected-rq-timeout-ms=2000']
  places: {a: '127.0.0.1:44217'}
what a backend is told of the timeout:
  input: faa10b660b84e84f
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 x-envoy-expected-rq-timeout-ms=3000 x-forwarded-proto=http host=what-a-backend-is-told-of-the-timeout.test']
  places: {a: '127.0.0.1:42623'}
when a place is free, the next may go:
  input: 95f86b3c48bc3554
  lines: ['4 x 200 [-] via_upstream tries=1 b#1; 2 x 500 [-] via_upstream tries=1 a#1; 6 x 500 [-] via_upstream tries=1 b#1', '10 x 200 [-] via_upstream tries=1 a#1; 2 x 500 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:33121', b: '127.0.0.1:41013'}
who answers:
  input: 466acb9fd07e0f5a
  lines: ['1 x 200 server=istio-envoy [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:46695'}
with other codes resets are errors still:
  input: a86352ac065cfe19
  lines: ['17 x 200 [-] via_upstream tries=1 b#1; 3 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:37521', b: '127.0.0.1:46541'}
'zone and region are ill: another region':
  input: 37456e766d012109
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:45225', b: '127.0.0.1:40031', c: '127.0.0.1:40361', d: '127.0.0.1:39913'}
  shares: {a: 0, b: 0, c: 0, d: 400}
