# Generated from the results of a real Envoy: see docs/develop/tests.md.
501 is an error, but none of a gateway:
  input: 960936bdabfa4c2b
  lines: ['16 x 200 [-] via_upstream tries=1 b#1; 4 x 501 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:32941', b: '127.0.0.1:45825'}
504 of a backend:
  input: 7f7755b3360ab05e
  lines: ['1 x 504 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:43645'}
'5xx: a 404':
  input: bc2dc5a4554b9d0b
  lines: ['1 x 404 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:43831'}
'5xx: a 500 of a POST':
  input: 58795c65ef8faaa6
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:34395'}
'5xx: a 503':
  input: 9f3e8565cd436206
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:38449'}
'5xx: a POST without an answer in time':
  input: 0a5c0bcccaecb3ff
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:44337'}
'5xx: a reset of a GET':
  input: efd94b44083711cf
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:34927'}
'5xx: a reset of a POST':
  input: 4a4a5426213accaa
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:39663'}
'5xx: another host each time':
  input: 14614fd8c6aebfdf
  lines: ['some x 503 [URX] via_upstream tries=3 host1#1 host2#2 host3#3']
  places: {a: '127.0.0.1:45743', b: '127.0.0.1:44515', c: '127.0.0.1:35191'}
'5xx: better in the end':
  input: f11ad1302c9e1d65
  lines: ['1 x 200 [-] via_upstream tries=4 a#1 a#2 a#3 a#4']
  places: {a: '127.0.0.1:39923'}
'5xx: never better':
  input: 6b23537048c3f5fc
  lines: ['1 x 503 [URX] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:38767'}
'5xx: resets without end':
  input: a480c541fd2c3b6d
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. retried and the latest reset reason: connection termination'' [UC,URX] upstream_reset_before_response_started{connection_termination tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:44823'}
80 to 20:
  input: 3c6445489efce516
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:38177', b: '127.0.0.1:34471'}
  shares: {a: 320, b: 80}
80 to 20, and half of the 80 are ill:
  input: 454c16e32d42a52b
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:41403', b: '127.0.0.1:36453', c: '127.0.0.1:42287', d: '127.0.0.1:45989'}
  shares: {a: 295, b: 0, c: 53, d: 52}
80 to 20, and the 80 are ill:
  input: cc8021fb146b2981
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:46035', b: '127.0.0.1:35589'}
  shares: {a: 0, b: 400}
80 to 20, of which some are nowhere:
  input: 09e3bc08ae28954c
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:41139', b: '127.0.0.1:33771', c: '127.0.0.1:36497'}
  shares: {a: 320, b: 80}
HEAD:
  input: 23468ae0a478f63a
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:34881'}
'HTTP/2: a reset':
  input: 4e7c24c4af12ee11
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:40949'}
'HTTP/2: a reset after the answer has begun':
  input: 4e1e7ccf1a639b02
  lines: ['1 x no answer [UR] upstream_reset_after_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:45089'}
'HTTP/2: a reset that stays':
  input: b49233f13c3c33ec
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote reset'' [UR] upstream_reset_before_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:33381'}
'HTTP/2: resets are errors':
  input: 74a63764c4cbba99
  lines: ['17 x 200 [-] via_upstream tries=1 b#1; 3 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote reset'' [UR] upstream_reset_before_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:43315', b: '127.0.0.1:35725'}
'HTTP/2: resets are gateway errors':
  input: 8532fece8500e688
  lines: ['18 x 200 [-] via_upstream tries=1 b#1; 2 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote reset'' [UR] upstream_reset_before_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:35071', b: '127.0.0.1:44057'}
Maglev:
  input: 08c9065857e30725
  lines: ['1 x 0: 200 [-] via_upstream tries=1 e#1; 1 x 10: 200 [-] via_upstream tries=1 b#1; 1 x 11: 200 [-] via_upstream tries=1 a#1; 1 x 12: 200 [-] via_upstream tries=1 e#1; 1 x 13: 200 [-] via_upstream tries=1 a#1; 1 x 14: 200 [-] via_upstream tries=1 b#1; 1 x 15: 200 [-] via_upstream tries=1 a#1; 1 x 16: 200 [-] via_upstream tries=1 a#1; 1 x 17: 200 [-] via_upstream tries=1 e#1; 1 x 18: 200 [-] via_upstream tries=1 d#1; 1 x 19: 200 [-] via_upstream tries=1 e#1; 1 x 1: 200 [-] via_upstream tries=1 a#1; 1 x 20: 200 [-] via_upstream tries=1 d#1; 1 x 21: 200 [-] via_upstream tries=1 c#1; 1 x 22: 200 [-] via_upstream tries=1 e#1; 1 x 23: 200 [-] via_upstream tries=1 a#1; 1 x 2: 200 [-] via_upstream tries=1 c#1; 1 x 3: 200 [-] via_upstream tries=1 c#1; 1 x 4: 200 [-] via_upstream tries=1 b#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 c#1; 1 x 7: 200 [-] via_upstream tries=1 d#1; 1 x 8: 200 [-] via_upstream tries=1 a#1; 1 x 9: 200 [-] via_upstream tries=1 d#1']
  places: {a: '127.0.0.1:32817', b: '127.0.0.1:33685', c: '127.0.0.1:34691', d: '127.0.0.1:42479', e: '127.0.0.1:33073'}
Maglev as large as by default:
  input: 2d97030cc9929f9e
  lines: ['1 x 0: 200 [-] via_upstream tries=1 b#1; 1 x 10: 200 [-] via_upstream tries=1 b#1; 1 x 11: 200 [-] via_upstream tries=1 b#1; 1 x 12: 200 [-] via_upstream tries=1 d#1; 1 x 13: 200 [-] via_upstream tries=1 b#1; 1 x 14: 200 [-] via_upstream tries=1 d#1; 1 x 15: 200 [-] via_upstream tries=1 d#1; 1 x 16: 200 [-] via_upstream tries=1 b#1; 1 x 17: 200 [-] via_upstream tries=1 d#1; 1 x 18: 200 [-] via_upstream tries=1 d#1; 1 x 19: 200 [-] via_upstream tries=1 b#1; 1 x 1: 200 [-] via_upstream tries=1 a#1; 1 x 20: 200 [-] via_upstream tries=1 e#1; 1 x 21: 200 [-] via_upstream tries=1 d#1; 1 x 22: 200 [-] via_upstream tries=1 a#1; 1 x 23: 200 [-] via_upstream tries=1 d#1; 1 x 2: 200 [-] via_upstream tries=1 b#1; 1 x 3: 200 [-] via_upstream tries=1 d#1; 1 x 4: 200 [-] via_upstream tries=1 a#1; 1 x 5: 200 [-] via_upstream tries=1 c#1; 1 x 6: 200 [-] via_upstream tries=1 a#1; 1 x 7: 200 [-] via_upstream tries=1 d#1; 1 x 8: 200 [-] via_upstream tries=1 d#1; 1 x 9: 200 [-] via_upstream tries=1 d#1']
  places: {a: '127.0.0.1:46585', b: '127.0.0.1:37797', c: '127.0.0.1:35743', d: '127.0.0.1:43009', e: '127.0.0.1:38653'}
Maglev with weights:
  input: 19239ae1d08b9a41
  lines: ['1 x 0: 200 [-] via_upstream tries=1 d#1; 1 x 10: 200 [-] via_upstream tries=1 b#1; 1 x 11: 200 [-] via_upstream tries=1 a#1; 1 x 12: 200 [-] via_upstream tries=1 b#1; 1 x 13: 200 [-] via_upstream tries=1 a#1; 1 x 14: 200 [-] via_upstream tries=1 c#1; 1 x 15: 200 [-] via_upstream tries=1 a#1; 1 x 16: 200 [-] via_upstream tries=1 c#1; 1 x 17: 200 [-] via_upstream tries=1 b#1; 1 x 18: 200 [-] via_upstream tries=1 a#1; 1 x 19: 200 [-] via_upstream tries=1 b#1; 1 x 1: 200 [-] via_upstream tries=1 d#1; 1 x 20: 200 [-] via_upstream tries=1 b#1; 1 x 21: 200 [-] via_upstream tries=1 d#1; 1 x 22: 200 [-] via_upstream tries=1 b#1; 1 x 23: 200 [-] via_upstream tries=1 d#1; 1 x 2: 200 [-] via_upstream tries=1 b#1; 1 x 3: 200 [-] via_upstream tries=1 d#1; 1 x 4: 200 [-] via_upstream tries=1 d#1; 1 x 5: 200 [-] via_upstream tries=1 c#1; 1 x 6: 200 [-] via_upstream tries=1 d#1; 1 x 7: 200 [-] via_upstream tries=1 c#1; 1 x 8: 200 [-] via_upstream tries=1 d#1; 1 x 9: 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:36983', b: '127.0.0.1:35185', c: '127.0.0.1:35483', d: '127.0.0.1:39305', e: '127.0.0.1:43995'}
'Maglev: a key''s host fails, and another is asked':
  input: 10e875b458c5492a
  lines: ['1 x 0: 200 [-] via_upstream tries=3 b#1 c#2 a#3; 1 x 10: 200 [-] via_upstream tries=1 e#1; 1 x 11: 200 [-] via_upstream tries=1 d#1; 1 x 12: 200 [-] via_upstream tries=2 c#1 d#2; 1 x 13: 200 [-] via_upstream tries=3 b#1 c#2 e#3; 1 x 14: 200 [-] via_upstream tries=1 d#1; 1 x 15: 200 [-] via_upstream tries=1 d#1; 1 x 16: 200 [-] via_upstream tries=1 a#1; 1 x 17: 200 [-] via_upstream tries=3 b#1 c#2 a#3; 1 x 18: 200 [-] via_upstream tries=1 d#1; 1 x 19: 200 [-] via_upstream tries=3 b#1 c#2 a#3; 1 x 1: 200 [-] via_upstream tries=1 e#1; 1 x 20: 200 [-] via_upstream tries=3 b#1 c#2 e#3; 1 x 21: 200 [-] via_upstream tries=1 e#1; 1 x 22: 200 [-] via_upstream tries=1 e#1; 1 x 23: 200 [-] via_upstream tries=1 a#1; 1 x 2: 200 [-] via_upstream tries=1 d#1; 1 x 3: 200 [-] via_upstream tries=1 e#1; 1 x 4: 200 [-] via_upstream tries=3 c#1 b#2 d#3; 1 x 5: 200 [-] via_upstream tries=2 c#1 d#2; 1 x 6: 200 [-] via_upstream tries=1 e#1; 1 x 7: 200 [-] via_upstream tries=1 e#1; 1 x 8: 200 [-] via_upstream tries=1 a#1; 1 x 9: 200 [-] via_upstream tries=2 b#1 d#2']
  places: {a: '127.0.0.1:43143', b: '127.0.0.1:35665', c: '127.0.0.1:35115', d: '127.0.0.1:45595', e: '127.0.0.1:37737'}
'Maglev: a key''s host has gone':
  input: 308e49803eacb698
  lines: ['1 x 0: 200 [-] via_upstream tries=3 a#3; 1 x 10: 200 [-] via_upstream tries=1 e#1; 1 x 11: 200 [-] via_upstream tries=2 e#2; 1 x 12: 200 [-] via_upstream tries=1 d#1; 1 x 13: 200 [-] via_upstream tries=2 e#2; 1 x 14: 200 [-] via_upstream tries=2 d#2; 1 x 15: 200 [-] via_upstream tries=2 e#2; 1 x 16: 200 [-] via_upstream tries=1 a#1; 1 x 17: 200 [-] via_upstream tries=1 d#1; 1 x 18: 200 [-] via_upstream tries=1 e#1; 1 x 19: 200 [-] via_upstream tries=1 d#1; 1 x 1: 200 [-] via_upstream tries=1 a#1; 1 x 20: 200 [-] via_upstream tries=1 a#1; 1 x 21: 200 [-] via_upstream tries=1 d#1; 1 x 22: 200 [-] via_upstream tries=1 a#1; 1 x 23: 200 [-] via_upstream tries=1 a#1; 1 x 2: 200 [-] via_upstream tries=2 d#2; 1 x 3: 200 [-] via_upstream tries=1 a#1; 1 x 4: 200 [-] via_upstream tries=1 e#1; 1 x 5: 200 [-] via_upstream tries=3 d#3; 1 x 6: 200 [-] via_upstream tries=1 a#1; 1 x 7: 200 [-] via_upstream tries=3 d#3; 1 x 8: 200 [-] via_upstream tries=1 a#1; 1 x 9: 200 [-] via_upstream tries=2 d#2']
  places: {a: '127.0.0.1:43233', b: '127.0.0.1:41509', c: '127.0.0.1:41783', d: '127.0.0.1:46083', e: '127.0.0.1:41437'}
'Maglev: keys in two places':
  input: 7c1caec2cfa4dffe
  lines: ['1 x 0: 200 [-] via_upstream tries=1 d#1; 1 x 10: 200 [-] via_upstream tries=1 d#1; 1 x 11: 200 [-] via_upstream tries=1 c#1; 1 x 12: 200 [-] via_upstream tries=1 d#1; 1 x 13: 200 [-] via_upstream tries=1 a#1; 1 x 14: 200 [-] via_upstream tries=1 c#1; 1 x 15: 200 [-] via_upstream tries=1 c#1; 1 x 16: 200 [-] via_upstream tries=1 d#1; 1 x 17: 200 [-] via_upstream tries=1 d#1; 1 x 18: 200 [-] via_upstream tries=1 d#1; 1 x 19: 200 [-] via_upstream tries=1 d#1; 1 x 1: 200 [-] via_upstream tries=1 b#1; 1 x 20: 200 [-] via_upstream tries=1 a#1; 1 x 21: 200 [-] via_upstream tries=1 d#1; 1 x 22: 200 [-] via_upstream tries=1 a#1; 1 x 23: 200 [-] via_upstream tries=1 d#1; 1 x 2: 200 [-] via_upstream tries=1 a#1; 1 x 3: 200 [-] via_upstream tries=1 d#1; 1 x 4: 200 [-] via_upstream tries=1 b#1; 1 x 5: 200 [-] via_upstream tries=1 d#1; 1 x 6: 200 [-] via_upstream tries=1 d#1; 1 x 7: 200 [-] via_upstream tries=1 d#1; 1 x 8: 200 [-] via_upstream tries=1 d#1; 1 x 9: 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:33445', b: '127.0.0.1:44393', c: '127.0.0.1:44557', d: '127.0.0.1:37169', e: '127.0.0.1:46103'}
'Maglev: keys of ejected hosts':
  input: 644813b977b8ada8
  lines: ['1 x 0: 200 [-] via_upstream tries=1 d#1; 1 x 10: 200 [-] via_upstream tries=1 e#1; 1 x 11: 200 [-] via_upstream tries=1 d#1; 1 x 12: 200 [-] via_upstream tries=1 d#1; 1 x 13: 200 [-] via_upstream tries=1 d#1; 1 x 14: 200 [-] via_upstream tries=1 a#1; 1 x 15: 200 [-] via_upstream tries=1 d#1; 1 x 16: 200 [-] via_upstream tries=1 e#1; 1 x 17: 200 [-] via_upstream tries=1 a#1; 1 x 18: 200 [-] via_upstream tries=1 e#1; 1 x 19: 200 [-] via_upstream tries=1 a#1; 1 x 1: 200 [-] via_upstream tries=1 a#1; 1 x 20: 200 [-] via_upstream tries=1 d#1; 1 x 21: 200 [-] via_upstream tries=1 a#1; 1 x 22: 200 [-] via_upstream tries=1 a#1; 1 x 23: 200 [-] via_upstream tries=1 a#1; 1 x 2: 500 [-] via_upstream tries=1 b#1; 1 x 3: 200 [-] via_upstream tries=1 a#1; 1 x 4: 200 [-] via_upstream tries=1 e#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 e#1; 1 x 7: 500 [-] via_upstream tries=1 c#1; 1 x 8: 200 [-] via_upstream tries=1 a#1; 1 x 9: 200 [-] via_upstream tries=1 e#1', '1 x 0: 200 [-] via_upstream tries=1 d#1; 1 x 10: 200 [-] via_upstream tries=1 e#1; 1 x 11: 200 [-] via_upstream tries=1 d#1; 1 x 12: 200 [-] via_upstream tries=1 d#1; 1 x 13: 200 [-] via_upstream tries=1 d#1; 1 x 14: 200 [-] via_upstream tries=1 a#1; 1 x 15: 200 [-] via_upstream tries=1 d#1; 1 x 16: 200 [-] via_upstream tries=1 e#1; 1 x 17: 200 [-] via_upstream tries=1 a#1; 1 x 18: 200 [-] via_upstream tries=1 e#1; 1 x 19: 200 [-] via_upstream tries=1 a#1; 1 x 1: 200 [-] via_upstream tries=1 d#1; 1 x 20: 200 [-] via_upstream tries=1 d#1; 1 x 21: 200 [-] via_upstream tries=1 a#1; 1 x 22: 200 [-] via_upstream tries=1 a#1; 1 x 23: 200 [-] via_upstream tries=1 a#1; 1 x 2: 200 [-] via_upstream tries=1 e#1; 1 x 3: 200 [-] via_upstream tries=1 a#1; 1 x 4: 200 [-] via_upstream tries=1 e#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 e#1; 1 x 7: 200 [-] via_upstream tries=1 e#1; 1 x 8: 200 [-] via_upstream tries=1 a#1; 1 x 9: 200 [-] via_upstream tries=1 e#1']
  places: {a: '127.0.0.1:34935', b: '127.0.0.1:42369', c: '127.0.0.1:37277', d: '127.0.0.1:35133', e: '127.0.0.1:44501'}
'Maglev: keys when few are well':
  input: 2db4453c685bb99c
  lines: ['1 x 0: 500 [-] via_upstream tries=1 b#1; 1 x 10: 500 [-] via_upstream tries=1 c#1; 1 x 11: 200 [-] via_upstream tries=1 a#1; 1 x 12: 500 [-] via_upstream tries=1 c#1; 1 x 13: 200 [-] via_upstream tries=1 a#1; 1 x 14: 200 [-] via_upstream tries=1 a#1; 1 x 15: 200 [-] via_upstream tries=1 a#1; 1 x 16: 500 [-] via_upstream tries=1 b#1; 1 x 17: 500 [-] via_upstream tries=1 c#1; 1 x 18: 500 [-] via_upstream tries=1 d#1; 1 x 19: 500 [-] via_upstream tries=1 c#1; 1 x 1: 500 [-] via_upstream tries=1 d#1; 1 x 20: 200 [-] via_upstream tries=1 a#1; 1 x 21: 200 [-] via_upstream tries=1 e#1; 1 x 22: 500 [-] via_upstream tries=1 b#1; 1 x 23: 500 [-] via_upstream tries=1 b#1; 1 x 24: 200 [-] via_upstream tries=1 a#1; 1 x 25: 500 [-] via_upstream tries=1 d#1; 1 x 26: 500 [-] via_upstream tries=1 b#1; 1 x 27: 500 [-] via_upstream tries=1 d#1; 1 x 28: 500 [-] via_upstream tries=1 b#1; 1 x 29: 500 [-] via_upstream tries=1 c#1; 1 x 2: 200 [-] via_upstream tries=1 e#1; 1 x 30: 500 [-] via_upstream tries=1 c#1; 1 x 31: 200 [-] via_upstream tries=1 a#1; 1 x 32: 200 [-] via_upstream tries=1 e#1; 1 x 33: 200 [-] via_upstream tries=1 a#1; 1 x 34: 200 [-] via_upstream tries=1 e#1; 1 x 35: 500 [-] via_upstream tries=1 b#1; 1 x 36: 200 [-] via_upstream tries=1 e#1; 1 x 37: 200 [-] via_upstream tries=1 a#1; 1 x 38: 500 [-] via_upstream tries=1 b#1; 1 x 39: 500 [-] via_upstream tries=1 b#1; 1 x 3: 200 [-] via_upstream tries=1 a#1; 1 x 4: 500 [-] via_upstream tries=1 c#1; 1 x 5: 500 [-] via_upstream tries=1 c#1; 1 x 6: 500 [-] via_upstream tries=1 d#1; 1 x 7: 500 [-] via_upstream tries=1 d#1; 1 x 8: 500 [-] via_upstream tries=1 b#1; 1 x 9: 200 [-] via_upstream tries=1 e#1', '1 x 0: 500 [-] via_upstream tries=1 b#1; 1 x 10: 500 [-] via_upstream tries=1 c#1; 1 x 11: 200 [-] via_upstream tries=1 a#1; 1 x 12: 500 [-] via_upstream tries=1 c#1; 1 x 13: 200 [-] via_upstream tries=1 a#1; 1 x 14: 200 [-] via_upstream tries=1 a#1; 1 x 15: 200 [-] via_upstream tries=1 a#1; 1 x 16: 500 [-] via_upstream tries=1 b#1; 1 x 17: 500 [-] via_upstream tries=1 c#1; 1 x 18: 500 [-] via_upstream tries=1 d#1; 1 x 19: 500 [-] via_upstream tries=1 c#1; 1 x 1: 500 [-] via_upstream tries=1 d#1; 1 x 20: 200 [-] via_upstream tries=1 a#1; 1 x 21: 200 [-] via_upstream tries=1 e#1; 1 x 22: 500 [-] via_upstream tries=1 b#1; 1 x 23: 500 [-] via_upstream tries=1 b#1; 1 x 2: 500 [-] via_upstream tries=1 d#1; 1 x 3: 500 [-] via_upstream tries=1 b#1; 1 x 4: 500 [-] via_upstream tries=1 d#1; 1 x 5: 500 [-] via_upstream tries=1 c#1; 1 x 6: 500 [-] via_upstream tries=1 d#1; 1 x 7: 500 [-] via_upstream tries=1 d#1; 1 x 8: 500 [-] via_upstream tries=1 b#1; 1 x 9: 200 [-] via_upstream tries=1 e#1']
  places: {a: '127.0.0.1:36809', b: '127.0.0.1:36587', c: '127.0.0.1:39999', d: '127.0.0.1:43997', e: '127.0.0.1:41583'}
'Maglev: keys when half of the near hosts are ill':
  input: e05f9418da7b7a06
  lines: [prelude, '1 x 0: 200 [-] via_upstream tries=1 a#1; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 200 [-] via_upstream tries=1 a#1; 1 x 12: 200 [-] via_upstream tries=1 c#1; 1 x 13: 200 [-] via_upstream tries=1 a#1; 1 x 14: 200 [-] via_upstream tries=1 a#1; 1 x 15: 200 [-] via_upstream tries=1 a#1; 1 x 16: 200 [-] via_upstream tries=1 a#1; 1 x 17: 200 [-] via_upstream tries=1 a#1; 1 x 18: 200 [-] via_upstream tries=1 a#1; 1 x 19: 200 [-] via_upstream tries=1 a#1; 1 x 1: 200 [-] via_upstream tries=1 a#1; 1 x 20: 200 [-] via_upstream tries=1 a#1; 1 x 21: 200 [-] via_upstream tries=1 c#1; 1 x 22: 200 [-] via_upstream tries=1 a#1; 1 x 23: 200 [-] via_upstream tries=1 a#1; 1 x 24: 200 [-] via_upstream tries=1 a#1; 1 x 25: 200 [-] via_upstream tries=1 a#1; 1 x 26: 200 [-] via_upstream tries=1 a#1; 1 x 27: 200 [-] via_upstream tries=1 a#1; 1 x 28: 200 [-] via_upstream tries=1 a#1; 1 x 29: 200 [-] via_upstream tries=1 a#1; 1 x 2: 200 [-] via_upstream tries=1 a#1; 1 x 30: 200 [-] via_upstream tries=1 a#1; 1 x 31: 200 [-] via_upstream tries=1 c#1; 1 x 32: 200 [-] via_upstream tries=1 a#1; 1 x 33: 200 [-] via_upstream tries=1 a#1; 1 x 34: 200 [-] via_upstream tries=1 a#1; 1 x 35: 200 [-] via_upstream tries=1 a#1; 1 x 36: 200 [-] via_upstream tries=1 a#1; 1 x 37: 200 [-] via_upstream tries=1 a#1; 1 x 38: 200 [-] via_upstream tries=1 c#1; 1 x 39: 200 [-] via_upstream tries=1 c#1; 1 x 3: 200 [-] via_upstream tries=1 c#1; 1 x 4: 200 [-] via_upstream tries=1 a#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 a#1; 1 x 7: 200 [-] via_upstream tries=1 a#1; 1 x 8: 200 [-] via_upstream tries=1 a#1; 1 x 9: 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:36161', b: '127.0.0.1:45911', c: '127.0.0.1:36705', d: '127.0.0.1:46357', e: '127.0.0.1:34473'}
PUT:
  input: e1816bf4fdf796a8
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:37457'}
a 404 ends a row:
  input: 2170e68fb99f8208
  lines: ['10 x 200 [-] via_upstream tries=1 b#1; 3 x 404 [-] via_upstream tries=1 a#1; 7 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:40481', b: '127.0.0.1:41873'}
a body:
  input: 20437c1a5eee674b
  lines: ['1 x 200 [-] via_upstream tries=1 asked POST / b''1234567890'' x-envoy-auth-partial-body=b''false'' a#1', '1 x 200 [-] via_upstream tries=1 asked GET / b'''' x-envoy-auth-partial-body=None a#1']
  places: {a: '127.0.0.1:39373', auth: '127.0.0.1:35471'}
a body that is sent again:
  input: 24c14eee04495010
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 content-length=None a#2 content-length=None']
  places: {a: '127.0.0.1:43067'}
a body that is too large to be kept:
  input: 0c3c27c463211650
  lines: ['1 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:45773'}
a body that is too long:
  input: 0c21a8403972d91d
  lines: ['1 x 413 ''Payload Too Large'' [-] request_payload_too_large tries=0']
  places: {a: '127.0.0.1:46553', auth: '127.0.0.1:42245'}
a body that it may not see:
  input: 8a34120584c07e58
  lines: ['1 x 200 [-] via_upstream tries=1 asked POST / b'''' x-envoy-auth-partial-body=None a#1']
  places: {a: '127.0.0.1:41683', auth: '127.0.0.1:37275'}
a broken one, and an open door:
  input: be8620908c20aacc
  lines: ['1 x 200 [-] via_upstream tries=1 asked GET / b'''' a#1']
  places: {a: '127.0.0.1:42147', auth: '127.0.0.1:34087'}
a broken one, and another status:
  input: 1b615213da808494
  lines: ['1 x 502 '''' [UAEX] ext_authz_error tries=0 asked GET / b''''']
  places: {a: '127.0.0.1:41275', auth: '127.0.0.1:34097'}
a budget by default:
  input: 49abc3f50e20f655
  lines: ['3 x 503 [UO] via_upstream tries=1 a#1; 3 x 503 [URX] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:44691'}
a budget of half of the latest calls:
  input: 46896c3e806fcb00
  lines: ['6 x 200 [-] via_upstream tries=1 a#1', '6 x 503 [URX] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:40007'}
a budget of half the calls:
  input: 7ab5db02da333e40
  lines: ['2 x 503 [UO] via_upstream tries=1 a#1; 1 x 503 [UO] via_upstream tries=2 a#1 a#2; 1 x 503 [URX] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:39333'}
a budget of one retry:
  input: 0e1fca467f6e8448
  lines: ['3 x 503 [UO] via_upstream tries=1 a#1; 1 x 503 [URX] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:42609'}
a budget without a minimum:
  input: 4ea2d6caf843b14a
  lines: ['4 x 503 [URX] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:46769'}
a busy host gets less:
  input: 9cb28236b44be233
  lines: ['some x 200 [-] via_upstream tries=1 host1#1']
  places: {a: '127.0.0.1:44993', b: '127.0.0.1:33015'}
a caller that Istio does not let speak:
  input: 8d640687971e6760
  lines: ['1 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:39119'}
a caller that leaves the line makes room:
  input: 053a9b116ea4e2d0
  lines: ['2 x no answer [DC] downstream_remote_disconnect tries=1 a#1', '2 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:43057'}
a caller that wants 204 for a timeout:
  input: 504646f0d30dc844
  lines: ['1 x 204 '''' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:38227'}
a caller that wants fewer tries:
  input: 1ae3c0c2b10ac080
  lines: ['1 x 503 [URX] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:33461'}
a caller that wants more tries:
  input: eaa1353e7395b8d9
  lines: ['1 x 503 [URX] via_upstream tries=5 a#1 a#2 a#3 a#4 a#5']
  places: {a: '127.0.0.1:44573'}
a caller that wants no retries:
  input: 7ad45fde08753431
  lines: ['1 x 503 [URX] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:43217'}
a caller whose timeout is no number:
  input: 6396a28df343138a
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:39339'}
a caller without a timeout:
  input: c6f59aae3122cb01
  lines: ['1 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:35129'}
a caller's codes among the route's:
  input: bc25a36a976bbb70
  lines: ['1 x 200 [-] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:43905'}
a caller's own gRPC retries:
  input: 362b4d7ceacfcd67
  lines: ['1 x 200/0 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:43805'}
a caller's own headers to try again for:
  input: 08a1a090aa0fbb8b
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:35783'}
a caller's own retries:
  input: 43b031b6ad295b24
  lines: ['1 x 200 [-] via_upstream tries=4 a#1 x-envoy-retry-on=None x-envoy-max-retries=None a#2 x-envoy-retry-on=None x-envoy-max-retries=None a#3 x-envoy-retry-on=None x-envoy-max-retries=None a#4 x-envoy-retry-on=None x-envoy-max-retries=None']
  places: {a: '127.0.0.1:38293'}
a caller's own retries without a policy:
  input: 0ae6501017b5edf9
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:32975'}
a caller's own status codes:
  input: 64f71d79b5774abe
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:43623'}
a caller's own time for a try:
  input: 9858ad79421ed3fc
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:44567'}
a caller's own timeout:
  input: ade804815813d900
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:35779'}
a caller's time for a try that is longer than the timeout:
  input: 34d0e5a24928e7e4
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1 x-envoy-expected-rq-timeout-ms=200']
  places: {a: '127.0.0.1:46479'}
a caller's unknown words:
  input: 0457eed9c342b096
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:37089'}
a connection after a reset:
  input: 6fb7599a8833fa0a
  lines: ['2 x 200 [-] via_upstream tries=1 a#1; 1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1', 2 connections to a]
  places: {a: '127.0.0.1:33159'}
a connection for each call:
  input: b148339fc583aede
  lines: ['4 x 200 [-] via_upstream tries=1 a#1', 4 connections to a]
  places: {a: '127.0.0.1:33103'}
a connection for each of several calls by HTTP/2:
  input: 5bf5d36d49acfad7
  lines: ['4 x 200 [-] via_upstream tries=1 a#1', 4 connections to a]
  places: {a: '127.0.0.1:36693'}
a connection for two calls:
  input: 096ee51cec3db7c1
  lines: ['4 x 200 [-] via_upstream tries=1 a#1', 2 connections to a]
  places: {a: '127.0.0.1:35751'}
a connection for two calls by HTTP/2:
  input: 94f01f78ceef9010
  lines: ['4 x 200 [-] via_upstream tries=1 a#1', 2 connections to a]
  places: {a: '127.0.0.1:40201'}
a connection for two of several calls by HTTP/2:
  input: 2ccb5354f95d4897
  lines: ['5 x 200 [-] via_upstream tries=1 a#1', 3 connections to a]
  places: {a: '127.0.0.1:36141'}
a connection that its server was closing:
  input: dab796696bb73316
  lines: ['1 x 200 [-] via_upstream tries=1 a#1', '1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1', '1 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:46183'}
a cookie:
  input: 252eb8671e7bce29
  lines: ['2 x 200 [-] via_upstream tries=1 a#1', '2 x 200 [-] via_upstream tries=1 b#1', '2 x 200 [-] via_upstream tries=1 e#1', '2 x 200 [-] via_upstream tries=1 b#1', '2 x 200 [-] via_upstream tries=1 b#1', '2 x 200 [-] via_upstream tries=1 e#1', '2 x 200 [-] via_upstream tries=1 e#1', '2 x 200 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:45189', b: '127.0.0.1:40565', c: '127.0.0.1:45373', d: '127.0.0.1:42643', e: '127.0.0.1:35489'}
a copy:
  input: 0056e1c4ce163fef
  lines: ['3 x 200 [-] via_upstream tries=1 a#1 host=a-copy.test x-envoy-internal=None x-envoy-expected-rq-timeout-ms=None copy#1 host=a-copy.test x-envoy-internal=true x-envoy-expected-rq-timeout-ms=None']
  places: {a: '127.0.0.1:46117', copy: '127.0.0.1:44345'}
a copy by HTTP/2:
  input: a232bf6faba948e8
  lines: ['2 x 200 [-] via_upstream tries=1 a#1 host=a-copy-by-http-2.test x-envoy-internal=None x-envoy-expected-rq-timeout-ms=None copy#1 host=a-copy-by-http-2.test x-envoy-internal=true x-envoy-expected-rq-timeout-ms=None']
  places: {a: '127.0.0.1:43145', copy: '127.0.0.1:39897'}
a copy for nobody:
  input: f9a4a2ab9f692999
  lines: ['3 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:36301', copy: '127.0.0.1:48411'}
a copy is not sent again:
  input: 0e14d30ed60a2e05
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 copy#1']
  places: {a: '127.0.0.1:39277', copy: '127.0.0.1:43183'}
a copy of a body:
  input: 02637197324285b0
  lines: ['2 x 200 [-] via_upstream tries=1 a#1 content-length=None copy#1 content-length=None']
  places: {a: '127.0.0.1:46135', copy: '127.0.0.1:40453'}
a copy of a call for which all are ejected:
  input: 1d5219dc53cb1169
  lines: ['2 x 500 [-] via_upstream tries=1 a#1 copy#1', '1 x 503 ''no healthy upstream'' [UH] no_healthy_upstream tries=1']
  places: {a: '127.0.0.1:42543', copy: '127.0.0.1:44727'}
a copy of a call that has no room:
  input: 478bcdbcb9b69d5b
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 copy#1; 1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1 copy#1']
  places: {a: '127.0.0.1:35301', copy: '127.0.0.1:36589'}
a copy of a call that is tried again:
  input: 331b85b7a40a240e
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2 copy#1']
  places: {a: '127.0.0.1:33763', copy: '127.0.0.1:39289'}
a copy of a call to nobody:
  input: 1768ad6092af976d
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. retried and the latest reset reason: remote connection failure'' [UF,URX] upstream_reset_before_response_started{remote_connection_failure tries=3 copy#1']
  places: {a: '127.0.0.1:59665', copy: '127.0.0.1:34883'}
a copy of a gRPC call:
  input: 058e5b7cbdb27bb0
  lines: ['2 x 200/0 [-] via_upstream tries=1 a#1 host=a-copy-of-a-grpc-call.test x-envoy-internal=None x-envoy-expected-rq-timeout-ms=None copy#1 host=a-copy-of-a-grpc-call.test x-envoy-internal=true x-envoy-expected-rq-timeout-ms=None']
  places: {a: '127.0.0.1:35151', copy: '127.0.0.1:42691'}
a copy of a rewritten call:
  input: fc9502f79a0559f9
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 host=shop x-envoy-original-path=/old/x copy#1 host=shop x-envoy-original-path=/old/x']
  places: {a: '127.0.0.1:40945', copy: '127.0.0.1:37129'}
a copy of half the calls:
  input: a57070ec2a5c8e6f
  lines: ['some x 200 [-] via_upstream tries=1 any#1; some x 200 [-] via_upstream tries=1 any#1 any#1']
  places: {a: '127.0.0.1:41917', copy: '127.0.0.1:35857'}
  shares: {a: 400, copy: 200}
a copy of no call:
  input: 0755b6d35e39a479
  lines: ['5 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:33909', copy: '127.0.0.1:44183'}
a copy that fails:
  input: f58c8655e3525a7b
  lines: ['3 x 200 [-] via_upstream tries=1 a#1 copy#1']
  places: {a: '127.0.0.1:41259', copy: '127.0.0.1:46461'}
a copy that is reset:
  input: 06cdbfb6f8d0f106
  lines: ['3 x 200 [-] via_upstream tries=1 a#1 copy#1']
  places: {a: '127.0.0.1:37659', copy: '127.0.0.1:46187'}
a copy, and a timeout:
  input: 42c8a4f57cdf4182
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 host=a-copy-and-a-timeout.test x-envoy-internal=None x-envoy-expected-rq-timeout-ms=3000 copy#1 host=a-copy-and-a-timeout.test x-envoy-internal=true x-envoy-expected-rq-timeout-ms=3000']
  places: {a: '127.0.0.1:38515', copy: '127.0.0.1:45033'}
a delay before an abort:
  input: 2dbfe7fd0dc3cb73
  lines: ['1 x 500 ''fault filter abort'' [DI,FI] fault_filter_abort tries=0']
  places: {a: '127.0.0.1:46227'}
a delay, and a timeout that is shorter:
  input: 8007656fc280edb5
  lines: ['1 x 200 [DI] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:40617'}
a failure by gRPC:
  input: 6963ddc9143a9df4
  lines: ['1 x 401 ''who?'' x-no=n [UAEX] ext_authz_error tries=0', '1 x 403 '''' x-no=None [UAEX] ext_authz_error tries=0']
  places: {a: '127.0.0.1:34217', auth: '127.0.0.1:34253'}
a failure by gRPC, and an open door:
  input: 9a8ecf4a324e5328
  lines: ['1 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:41053', auth: '127.0.0.1:35391'}
a gRPC call that breaks off after its head:
  input: 2a3e74df9563a853
  lines: ['6 x 200/0 [-] via_upstream tries=1 b#1; 6 x no answer [UR] upstream_reset_after_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:37951', b: '127.0.0.1:33523'}
a gRPC call to nobody:
  input: 7f8ece679b7e4b82
  lines: ['1 x 200/14 '''' [UF,URX] upstream_reset_before_response_started{remote_connection_failure tries=3']
  places: {a: '127.0.0.1:52687'}
a gRPC call's own time:
  input: 4b13c6030a770c6f
  lines: ['1 x 200/14 '''' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:46571'}
a gRPC call's own time, and a longer timeout:
  input: 6cc62abbb5428fed
  lines: ['1 x 200/14 '''' [UT] response_timeout tries=1 a#1 grpc-timeout=200m']
  places: {a: '127.0.0.1:33963'}
a gRPC call's own time, and a shorter timeout:
  input: 6d06b79b82c01d8a
  lines: ['1 x 200/14 '''' [UT] response_timeout tries=1 a#1 grpc-timeout=200m']
  places: {a: '127.0.0.1:42433'}
a gRPC call's own time, heard in time:
  input: 958be05094ad7d37
  lines: ['1 x 200/0 [-] via_upstream tries=1 a#1 grpc-timeout=2000m x-envoy-expected-rq-timeout-ms=2000']
  places: {a: '127.0.0.1:42561'}
a gateway error counts as both:
  input: 85fc79955d9ac72c
  lines: ['16 x 200 [-] via_upstream tries=1 b#1; 2 x 500 [-] via_upstream tries=1 a#1; 2 x 502 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:41423', b: '127.0.0.1:33429'}
a header that is not there:
  input: 9f657e4adc24ab6a
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:39759', b: '127.0.0.1:33593', c: '127.0.0.1:36529', d: '127.0.0.1:43139', e: '127.0.0.1:38813'}
  shares: {a: 80, b: 76, c: 73, d: 87, e: 84}
a host comes back:
  input: 7d3dc0c907180bc4
  lines: ['7 x 200 [-] via_upstream tries=1 b#1; 3 x 500 [-] via_upstream tries=1 a#1', '10 x 200 [-] via_upstream tries=1 b#1', '5 x 200 [-] via_upstream tries=1 a#1; 5 x 200 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:45721', b: '127.0.0.1:46617'}
a host fails again when it has come back:
  input: aa285126ddd75cb0
  lines: ['7 x 200 [-] via_upstream tries=1 b#1; 3 x 500 [-] via_upstream tries=1 a#1', '7 x 200 [-] via_upstream tries=1 b#1; 3 x 500 [-] via_upstream tries=1 a#1', '7 x 200 [-] via_upstream tries=1 b#1; 3 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:44033', b: '127.0.0.1:40171'}
a host that is slow gets less:
  input: 628bc3eb218cf7b0
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:35337', b: '127.0.0.1:39041'}
  shares: {a: 187, b: 213}
a host that is well for a while begins anew:
  input: 22d672c2b2dd4cf9
  lines: ['7 x 200 [-] via_upstream tries=1 b#1; 3 x 500 [-] via_upstream tries=1 a#1', '5 x 200 [-] via_upstream tries=1 a#1; 5 x 200 [-] via_upstream tries=1 b#1', '7 x 200 [-] via_upstream tries=1 b#1; 3 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:36095', b: '127.0.0.1:42013'}
a key's host comes back:
  input: 2b1b6614402eca5b
  lines: ['1 x 0: 200 [-] via_upstream tries=1 e#1; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 200 [-] via_upstream tries=1 e#1; 1 x 12: 200 [-] via_upstream tries=1 d#1; 1 x 13: 200 [-] via_upstream tries=1 e#1; 1 x 14: 200 [-] via_upstream tries=1 a#1; 1 x 15: 200 [-] via_upstream tries=1 a#1; 1 x 16: 200 [-] via_upstream tries=1 a#1; 1 x 17: 200 [-] via_upstream tries=1 e#1; 1 x 18: 200 [-] via_upstream tries=1 a#1; 1 x 19: 200 [-] via_upstream tries=1 c#1; 1 x 1: 500 [-] via_upstream tries=1 b#1; 1 x 20: 200 [-] via_upstream tries=1 e#1; 1 x 21: 200 [-] via_upstream tries=1 a#1; 1 x 22: 200 [-] via_upstream tries=1 e#1; 1 x 23: 200 [-] via_upstream tries=1 e#1; 1 x 2: 200 [-] via_upstream tries=1 c#1; 1 x 3: 200 [-] via_upstream tries=1 e#1; 1 x 4: 200 [-] via_upstream tries=1 d#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 c#1; 1 x 7: 200 [-] via_upstream tries=1 a#1; 1 x 8: 200 [-] via_upstream tries=1 d#1; 1 x 9: 200 [-] via_upstream tries=1 a#1', '1 x 0: 200 [-] via_upstream tries=1 e#1; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 200 [-] via_upstream tries=1 e#1; 1 x 1: 200 [-] via_upstream tries=1 c#1; 1 x 2: 200 [-] via_upstream tries=1 c#1; 1 x 3: 200 [-] via_upstream tries=1 e#1; 1 x 4: 200 [-] via_upstream tries=1 d#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 c#1; 1 x 7: 200 [-] via_upstream tries=1 a#1; 1 x 8: 200 [-] via_upstream tries=1 d#1; 1 x 9: 200 [-] via_upstream tries=1 a#1', '1 x 0: 200 [-] via_upstream tries=1 e#1; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 200 [-] via_upstream tries=1 e#1; 1 x 12: 200 [-] via_upstream tries=1 d#1; 1 x 13: 200 [-] via_upstream tries=1 a#1; 1 x 14: 200 [-] via_upstream tries=1 b#1; 1 x 15: 200 [-] via_upstream tries=1 a#1; 1 x 16: 200 [-] via_upstream tries=1 a#1; 1 x 17: 200 [-] via_upstream tries=1 e#1; 1 x 18: 200 [-] via_upstream tries=1 a#1; 1 x 19: 200 [-] via_upstream tries=1 c#1; 1 x 1: 200 [-] via_upstream tries=1 b#1; 1 x 20: 200 [-] via_upstream tries=1 e#1; 1 x 21: 200 [-] via_upstream tries=1 a#1; 1 x 22: 200 [-] via_upstream tries=1 b#1; 1 x 23: 200 [-] via_upstream tries=1 e#1; 1 x 2: 200 [-] via_upstream tries=1 c#1; 1 x 3: 200 [-] via_upstream tries=1 e#1; 1 x 4: 200 [-] via_upstream tries=1 d#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 d#1; 1 x 7: 200 [-] via_upstream tries=1 a#1; 1 x 8: 200 [-] via_upstream tries=1 d#1; 1 x 9: 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:35727', b: '127.0.0.1:46833', c: '127.0.0.1:34291', d: '127.0.0.1:35361', e: '127.0.0.1:38509'}
a key's host fails, and another is asked:
  input: b53a24427325ec45
  lines: ['1 x 0: 200 [-] via_upstream tries=1 d#1; 1 x 10: 200 [-] via_upstream tries=1 d#1; 1 x 11: 200 [-] via_upstream tries=3 c#1 b#2 e#3; 1 x 12: 200 [-] via_upstream tries=1 a#1; 1 x 13: 200 [-] via_upstream tries=3 c#1 b#2 e#3; 1 x 14: 200 [-] via_upstream tries=2 b#1 a#2; 1 x 15: 200 [-] via_upstream tries=2 c#1 a#2; 1 x 16: 200 [-] via_upstream tries=1 e#1; 1 x 17: 200 [-] via_upstream tries=3 c#1 b#2 e#3; 1 x 18: 200 [-] via_upstream tries=1 e#1; 1 x 19: 200 [-] via_upstream tries=1 a#1; 1 x 1: 200 [-] via_upstream tries=1 a#1; 1 x 20: 200 [-] via_upstream tries=3 b#1 c#2 e#3; 1 x 21: 200 [-] via_upstream tries=1 a#1; 1 x 22: 200 [-] via_upstream tries=2 c#1 d#2; 1 x 23: 200 [-] via_upstream tries=2 b#1 e#2; 1 x 2: 200 [-] via_upstream tries=2 b#1 d#2; 1 x 3: 200 [-] via_upstream tries=3 b#1 c#2 d#3; 1 x 4: 200 [-] via_upstream tries=2 b#1 e#2; 1 x 5: 200 [-] via_upstream tries=1 d#1; 1 x 6: 200 [-] via_upstream tries=2 c#1 d#2; 1 x 7: 200 [-] via_upstream tries=1 d#1; 1 x 8: 200 [-] via_upstream tries=1 d#1; 1 x 9: 200 [-] via_upstream tries=1 d#1']
  places: {a: '127.0.0.1:35635', b: '127.0.0.1:43357', c: '127.0.0.1:34809', d: '127.0.0.1:35467', e: '127.0.0.1:40769'}
a key's host fails, and is asked again:
  input: 630ac13aefa26696
  lines: ['1 x 0: 500 [URX] via_upstream tries=3 b#1 b#2 b#3; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 500 [URX] via_upstream tries=3 c#1 c#2 c#3; 1 x 12: 500 [URX] via_upstream tries=3 b#1 b#2 b#3; 1 x 13: 200 [-] via_upstream tries=1 e#1; 1 x 14: 500 [URX] via_upstream tries=3 c#1 c#2 c#3; 1 x 15: 500 [URX] via_upstream tries=3 c#1 c#2 c#3; 1 x 16: 500 [URX] via_upstream tries=3 b#1 b#2 b#3; 1 x 17: 500 [URX] via_upstream tries=3 b#1 b#2 b#3; 1 x 18: 200 [-] via_upstream tries=1 a#1; 1 x 19: 200 [-] via_upstream tries=1 d#1; 1 x 1: 500 [URX] via_upstream tries=3 c#1 c#2 c#3; 1 x 20: 200 [-] via_upstream tries=1 d#1; 1 x 21: 200 [-] via_upstream tries=1 a#1; 1 x 22: 200 [-] via_upstream tries=1 a#1; 1 x 23: 200 [-] via_upstream tries=1 e#1; 1 x 2: 200 [-] via_upstream tries=1 e#1; 1 x 3: 500 [URX] via_upstream tries=3 b#1 b#2 b#3; 1 x 4: 200 [-] via_upstream tries=1 e#1; 1 x 5: 200 [-] via_upstream tries=1 d#1; 1 x 6: 500 [URX] via_upstream tries=3 c#1 c#2 c#3; 1 x 7: 500 [URX] via_upstream tries=3 c#1 c#2 c#3; 1 x 8: 500 [URX] via_upstream tries=3 b#1 b#2 b#3; 1 x 9: 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:39795', b: '127.0.0.1:33607', c: '127.0.0.1:38161', d: '127.0.0.1:34363', e: '127.0.0.1:43907'}
a key's host has no room:
  input: 4eb7074ae0cf456b
  lines: ['1 x 200 [-] via_upstream tries=1 a#1; 3 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1']
  places: {a: '127.0.0.1:38149', b: '127.0.0.1:46001'}
a least that is never reached:
  input: e03e708ef344e656
  lines: [prelude, '3 x 200 [-] via_upstream tries=1 b#1; 3 x 200 [-] via_upstream tries=1 c#1; 3 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:36173', b: '127.0.0.1:36697', c: '127.0.0.1:36775'}
a limit lets the next one in:
  input: 41e218fb2de120cc
  lines: ['1 x 200 [-] via_upstream tries=1 a#1; 1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1', '1 x 200 [-] via_upstream tries=1 a#1; 1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1']
  places: {a: '127.0.0.1:32835'}
a no:
  input: 08c316e320979685
  lines: ['1 x 401 ''who?'' x-no=n location=/login x-down=d [UAEX] ext_authz_denied tries=0 asked GET / b''''']
  places: {a: '127.0.0.1:36265', auth: '127.0.0.1:45495'}
a no by gRPC:
  input: 8e8104f23fbbaa01
  lines: ['1 x 401 ''who?'' x-no=n [UAEX] ext_authz_denied tries=0', '1 x 403 '''' x-no=None [UAEX] ext_authz_denied tries=0']
  places: {a: '127.0.0.1:39281', auth: '127.0.0.1:45827'}
a no to a gRPC call:
  input: 1830257ba2d86193
  lines: ['1 x 200/7 '''' grpc-message=no way x-no=n [UAEX] ext_authz_denied tries=0 asked POST / b''''']
  places: {a: '127.0.0.1:35197', auth: '127.0.0.1:33163'}
a no without words:
  input: cb9d081769bb85bc
  lines: ['1 x 403 ''auth'' [UAEX] ext_authz_denied tries=0 asked GET / b''''']
  places: {a: '127.0.0.1:38639', auth: '127.0.0.1:39765'}
a quarter of the near ones is ill:
  input: 70a906f7003bf8a5
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:43499', b: '127.0.0.1:45715', c: '127.0.0.1:41749', d: '127.0.0.1:44921', e: '127.0.0.1:39949'}
  shares: {a: 133, b: 0, c: 134, d: 133}
a query parameter:
  input: 7ea3ab773440e2e3
  lines: ['1 x 0: 200 [-] via_upstream tries=1 c#1; 1 x 10: 200 [-] via_upstream tries=1 e#1; 1 x 11: 200 [-] via_upstream tries=1 e#1; 1 x 12: 200 [-] via_upstream tries=1 b#1; 1 x 13: 200 [-] via_upstream tries=1 b#1; 1 x 14: 200 [-] via_upstream tries=1 b#1; 1 x 15: 200 [-] via_upstream tries=1 a#1; 1 x 1: 200 [-] via_upstream tries=1 a#1; 1 x 2: 200 [-] via_upstream tries=1 b#1; 1 x 3: 200 [-] via_upstream tries=1 d#1; 1 x 4: 200 [-] via_upstream tries=1 e#1; 1 x 5: 200 [-] via_upstream tries=1 b#1; 1 x 6: 200 [-] via_upstream tries=1 a#1; 1 x 7: 200 [-] via_upstream tries=1 b#1; 1 x 8: 200 [-] via_upstream tries=1 a#1; 1 x 9: 200 [-] via_upstream tries=1 e#1']
  places: {a: '127.0.0.1:40013', b: '127.0.0.1:46345', c: '127.0.0.1:46377', d: '127.0.0.1:40267', e: '127.0.0.1:46259'}
a rate limit's answer stays:
  input: 4b72a0647acdc27c
  lines: ['1 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:42223'}
a rate limit's answer, when asked for:
  input: cdbe56efe8ce5557
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:35637'}
a redirect:
  input: af5a12f260307f68
  lines: ['1 x 302 '''' location=/login [UAEX] ext_authz_denied tries=0 asked GET / b''''']
  places: {a: '127.0.0.1:39873', auth: '127.0.0.1:36091'}
a redirect is an answer:
  input: 63a8df70f855f41a
  lines: ['1 x 302 location=/x [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:46011'}
a retry finds no room:
  input: dd92fa25c9e7baa1
  lines: ['1 x 200 [-] via_upstream tries=1 a#1; 1 x 200 [-] via_upstream tries=2 a#1 a#2; 1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1']
  places: {a: '127.0.0.1:39763'}
a ring:
  input: b4b624ce56bbc2dc
  lines: ['1 x 0: 200 [-] via_upstream tries=1 e#1; 1 x 10: 200 [-] via_upstream tries=1 b#1; 1 x 11: 200 [-] via_upstream tries=1 c#1; 1 x 12: 200 [-] via_upstream tries=1 d#1; 1 x 13: 200 [-] via_upstream tries=1 c#1; 1 x 14: 200 [-] via_upstream tries=1 b#1; 1 x 15: 200 [-] via_upstream tries=1 e#1; 1 x 16: 200 [-] via_upstream tries=1 e#1; 1 x 17: 200 [-] via_upstream tries=1 c#1; 1 x 18: 200 [-] via_upstream tries=1 e#1; 1 x 19: 200 [-] via_upstream tries=1 c#1; 1 x 1: 200 [-] via_upstream tries=1 d#1; 1 x 20: 200 [-] via_upstream tries=1 c#1; 1 x 21: 200 [-] via_upstream tries=1 a#1; 1 x 22: 200 [-] via_upstream tries=1 c#1; 1 x 23: 200 [-] via_upstream tries=1 a#1; 1 x 2: 200 [-] via_upstream tries=1 d#1; 1 x 3: 200 [-] via_upstream tries=1 e#1; 1 x 4: 200 [-] via_upstream tries=1 d#1; 1 x 5: 200 [-] via_upstream tries=1 d#1; 1 x 6: 200 [-] via_upstream tries=1 c#1; 1 x 7: 200 [-] via_upstream tries=1 b#1; 1 x 8: 200 [-] via_upstream tries=1 b#1; 1 x 9: 200 [-] via_upstream tries=1 c#1']
  places: {a: '127.0.0.1:41919', b: '127.0.0.1:43403', c: '127.0.0.1:35279', d: '127.0.0.1:34647', e: '127.0.0.1:44019'}
a ring by its older name:
  input: 572f9d9638535c17
  lines: ['1 x 0: 200 [-] via_upstream tries=1 d#1; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 200 [-] via_upstream tries=1 e#1; 1 x 12: 200 [-] via_upstream tries=1 c#1; 1 x 13: 200 [-] via_upstream tries=1 e#1; 1 x 14: 200 [-] via_upstream tries=1 d#1; 1 x 15: 200 [-] via_upstream tries=1 d#1; 1 x 16: 200 [-] via_upstream tries=1 c#1; 1 x 17: 200 [-] via_upstream tries=1 d#1; 1 x 18: 200 [-] via_upstream tries=1 c#1; 1 x 19: 200 [-] via_upstream tries=1 c#1; 1 x 1: 200 [-] via_upstream tries=1 b#1; 1 x 20: 200 [-] via_upstream tries=1 c#1; 1 x 21: 200 [-] via_upstream tries=1 c#1; 1 x 22: 200 [-] via_upstream tries=1 e#1; 1 x 23: 200 [-] via_upstream tries=1 c#1; 1 x 2: 200 [-] via_upstream tries=1 d#1; 1 x 3: 200 [-] via_upstream tries=1 d#1; 1 x 4: 200 [-] via_upstream tries=1 b#1; 1 x 5: 200 [-] via_upstream tries=1 d#1; 1 x 6: 200 [-] via_upstream tries=1 d#1; 1 x 7: 200 [-] via_upstream tries=1 a#1; 1 x 8: 200 [-] via_upstream tries=1 c#1; 1 x 9: 200 [-] via_upstream tries=1 e#1']
  places: {a: '127.0.0.1:38559', b: '127.0.0.1:39561', c: '127.0.0.1:45125', d: '127.0.0.1:43505', e: '127.0.0.1:34777'}
a ring of at least 20:
  input: b64829778815f8d2
  lines: ['1 x 0: 200 [-] via_upstream tries=1 c#1; 1 x 10: 200 [-] via_upstream tries=1 c#1; 1 x 11: 200 [-] via_upstream tries=1 a#1; 1 x 12: 200 [-] via_upstream tries=1 c#1; 1 x 13: 200 [-] via_upstream tries=1 a#1; 1 x 14: 200 [-] via_upstream tries=1 c#1; 1 x 15: 200 [-] via_upstream tries=1 c#1; 1 x 16: 200 [-] via_upstream tries=1 c#1; 1 x 17: 200 [-] via_upstream tries=1 b#1; 1 x 18: 200 [-] via_upstream tries=1 d#1; 1 x 19: 200 [-] via_upstream tries=1 d#1; 1 x 1: 200 [-] via_upstream tries=1 a#1; 1 x 20: 200 [-] via_upstream tries=1 d#1; 1 x 21: 200 [-] via_upstream tries=1 c#1; 1 x 22: 200 [-] via_upstream tries=1 a#1; 1 x 23: 200 [-] via_upstream tries=1 c#1; 1 x 2: 200 [-] via_upstream tries=1 c#1; 1 x 3: 200 [-] via_upstream tries=1 d#1; 1 x 4: 200 [-] via_upstream tries=1 a#1; 1 x 5: 200 [-] via_upstream tries=1 c#1; 1 x 6: 200 [-] via_upstream tries=1 a#1; 1 x 7: 200 [-] via_upstream tries=1 a#1; 1 x 8: 200 [-] via_upstream tries=1 c#1; 1 x 9: 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:37445', b: '127.0.0.1:43803', c: '127.0.0.1:36133', d: '127.0.0.1:34091', e: '127.0.0.1:38251'}
a ring with weights:
  input: 2b96497bd5c441e3
  lines: ['1 x 0: 200 [-] via_upstream tries=1 d#1; 1 x 10: 200 [-] via_upstream tries=1 d#1; 1 x 11: 200 [-] via_upstream tries=1 b#1; 1 x 12: 200 [-] via_upstream tries=1 d#1; 1 x 13: 200 [-] via_upstream tries=1 c#1; 1 x 14: 200 [-] via_upstream tries=1 d#1; 1 x 15: 200 [-] via_upstream tries=1 d#1; 1 x 16: 200 [-] via_upstream tries=1 d#1; 1 x 17: 200 [-] via_upstream tries=1 d#1; 1 x 18: 200 [-] via_upstream tries=1 d#1; 1 x 19: 200 [-] via_upstream tries=1 b#1; 1 x 1: 200 [-] via_upstream tries=1 b#1; 1 x 20: 200 [-] via_upstream tries=1 c#1; 1 x 21: 200 [-] via_upstream tries=1 d#1; 1 x 22: 200 [-] via_upstream tries=1 d#1; 1 x 23: 200 [-] via_upstream tries=1 d#1; 1 x 2: 200 [-] via_upstream tries=1 d#1; 1 x 3: 200 [-] via_upstream tries=1 d#1; 1 x 4: 200 [-] via_upstream tries=1 d#1; 1 x 5: 200 [-] via_upstream tries=1 d#1; 1 x 6: 200 [-] via_upstream tries=1 a#1; 1 x 7: 200 [-] via_upstream tries=1 b#1; 1 x 8: 200 [-] via_upstream tries=1 d#1; 1 x 9: 200 [-] via_upstream tries=1 d#1']
  places: {a: '127.0.0.1:41219', b: '127.0.0.1:45453', c: '127.0.0.1:41747', d: '127.0.0.1:43101', e: '127.0.0.1:32855'}
a row begins anew after an ejection:
  input: 660635d20bccbfba
  lines: ['5 x 200 [-] via_upstream tries=1 b#1; 3 x 500 [-] via_upstream tries=1 a#1', '2 x 200 [-] via_upstream tries=1 b#1; 2 x 500 [-] via_upstream tries=1 a#1', '7 x 200 [-] via_upstream tries=1 b#1; 1 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:43227', b: '127.0.0.1:33181'}
a silent one, and an open door:
  input: 951b60a701a82ef1
  lines: ['1 x 200 [-] via_upstream tries=1 asked GET / b'''' a#1']
  places: {a: '127.0.0.1:33791', auth: '127.0.0.1:39821'}
a slow answer in time:
  input: d1e7a44c672e7b0d
  lines: ['1 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:33929'}
a slow copy:
  input: 6e172b23dc6d9bbc
  lines: ['3 x 200 [-] via_upstream tries=1 a#1 copy#1']
  places: {a: '127.0.0.1:43023', copy: '127.0.0.1:36317'}
a status code among words:
  input: 28ee5b7dd44d4a38
  lines: ['1 x 200 [-] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:44445'}
a status code by itself:
  input: efdac0f6a0dde18b
  lines: ['1 x 200 [-] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:43041'}
a tenth of the latest calls:
  input: 6f6882f62c0e23f0
  lines: ['20 x 200 [-] via_upstream tries=1 a#1', '4 x 503 [UO] via_upstream tries=1 a#1; 2 x 503 [URX] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:40371'}
a third of three hosts:
  input: 078a9527ec626bee
  lines: ['some x 200 [-] via_upstream tries=1 host1#1; some x 500 [-] via_upstream tries=1 host1#1']
  places: {a: '127.0.0.1:34795', b: '127.0.0.1:41101', c: '127.0.0.1:45259'}
a third, rounded down, of three hosts:
  input: 51986c12ab95582e
  lines: ['10 x 200 [-] via_upstream tries=1 b#1; 10 x 200 [-] via_upstream tries=1 c#1; 10 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:32853', b: '127.0.0.1:35829', c: '127.0.0.1:41859'}
a timeout:
  input: 286fffb2aa083ea7
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:34715'}
a timeout after the answer has begun:
  input: 5ec058b728f2b7b4
  lines: ['1 x no answer [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:37657'}
a timeout of a gRPC call:
  input: 51285814f3bb7ab4
  lines: ['1 x 200/14 '''' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:39685'}
a timeout of all tries together:
  input: b9825c60e80456be
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:44211'}
a timeout while waiting to try again:
  input: 23a20b995dcba3e7
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1 x-envoy-expected-rq-timeout-ms=300']
  places: {a: '127.0.0.1:33153'}
a try that is as long as the timeout:
  input: 40adaafeaa4010f5
  lines: ['1 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:35945'}
a try that nobody makes again:
  input: f40ecdbc586da501
  lines: ['1 x 504 ''upstream request timeout'' [UT] upstream_per_try_timeout tries=1 a#1']
  places: {a: '127.0.0.1:34133'}
a try without an answer in time:
  input: f07b89d74a4f41f7
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:40065'}
a whole region, by its hosts:
  input: ffa1359b39939447
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:34839', b: '127.0.0.1:34699', c: '127.0.0.1:44577'}
  shares: {a: 52, b: 150, c: 198}
a yes:
  input: 57d826b76e4de282
  lines: ['2 x 200 [-] via_upstream tries=1 asked GET / b'''' x-a=b''1'' b-z=b''2'' x-other=None authorization=b''Bearer t'' a#1 x-up=client']
  places: {a: '127.0.0.1:34151', auth: '127.0.0.1:38815'}
a yes by gRPC:
  input: 087fc35af4802ca9
  lines: ['2 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:40577', auth: '127.0.0.1:36941'}
a yes by gRPC that adds only what is not there:
  input: f1ef8d9f6208f366
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 x-up=new']
  places: {a: '127.0.0.1:38845', auth: '127.0.0.1:46235'}
a yes by gRPC that changes things:
  input: 98a080a2b327e8e8
  lines: ['1 x 200 x-1=1,2 x-2=None [-] via_upstream tries=1 a#1 x-up=new x-a=1,2 x-b=None x-other=None host=a-yes-by-grpc-that-changes-things.test']
  places: {a: '127.0.0.1:46647', auth: '127.0.0.1:42459'}
a yes that is none:
  input: a9cb354d5669cf52
  lines: ['1 x 201 ''auth'' [UAEX] ext_authz_denied tries=0 asked GET / b''''']
  places: {a: '127.0.0.1:33983', auth: '127.0.0.1:42203'}
all are ejected between two tries:
  input: c95e79c18bd6fd0e
  lines: ['1 x 503 ''no healthy upstream'' [UH] no_healthy_upstream tries=2 a#1', '1 x 503 ''no healthy upstream'' [UH] no_healthy_upstream tries=1']
  places: {a: '127.0.0.1:46403'}
all places are ill, and there is a least:
  input: 391753703f58ff68
  lines: [prelude, 'some x 500 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:36217', b: '127.0.0.1:45093'}
  shares: {a: 219, b: 181}
all that fail may go, but not more than half:
  input: 1e115b5566ea7041
  lines: ['5 x 200 [-] via_upstream tries=1 b#1; 3 x 500 [-] via_upstream tries=1 a#1; 12 x 500 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:45933', b: '127.0.0.1:39807'}
all to none:
  input: 0989b53c39e926b4
  lines: ['40 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:42623', new: '127.0.0.1:33213'}
all words of Envoy:
  input: d974892c1239c0c1
  lines: ['1 x 200 [-] via_upstream tries=4 a#1 a#2 a#3 a#4']
  places: {a: '127.0.0.1:44001'}
an abort:
  input: 2749f23d76edefd3
  lines: ['1 x 418 ''fault filter abort'' [FI] fault_filter_abort tries=0']
  places: {a: '127.0.0.1:35967'}
an abort is not copied:
  input: 20cb38dcbed1e8df
  lines: ['1 x 503 ''fault filter abort'' [FI] fault_filter_abort tries=0']
  places: {a: '127.0.0.1:36583', copy: '127.0.0.1:43681'}
an abort is not tried again:
  input: 60ff6b7826a680a9
  lines: ['1 x 503 ''fault filter abort'' [FI] fault_filter_abort tries=0']
  places: {a: '127.0.0.1:45677'}
an abort of a gRPC call:
  input: 6a75b47463050f47
  lines: ['1 x 200/14 '''' [FI] fault_filter_abort tries=0']
  places: {a: '127.0.0.1:44869'}
an answer before the end of a body:
  input: 5d06858243b0f94c
  lines: ['1 x 413 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:38997'}
an authorizer that hangs up:
  input: 3fd846bf699b7e77
  lines: ['1 x 403 '''' [UAEX] ext_authz_error tries=0 asked GET / b''''']
  places: {a: '127.0.0.1:42243', auth: '127.0.0.1:39491'}
an authorizer that is broken:
  input: 202a04480def8318
  lines: ['1 x 403 '''' [UAEX] ext_authz_error tries=0 asked GET / b''''']
  places: {a: '127.0.0.1:46465', auth: '127.0.0.1:40847'}
an authorizer that is silent:
  input: bbb8f23bd9668648
  lines: ['1 x 403 '''' [UAEX] ext_authz_error tries=0 asked GET / b''''']
  places: {a: '127.0.0.1:37151', auth: '127.0.0.1:35241'}
an ejection between two tries:
  input: ed1d98d6317f204d
  lines: ['some x 200 [-] via_upstream tries=1 host1#1; some x 200 [-] via_upstream tries=2 host1#1 host2#2']
  places: {a: '127.0.0.1:44757', b: '127.0.0.1:45473'}
an old connection ends its call:
  input: 7886900f000c42d5
  lines: ['2 x 200 [-] via_upstream tries=1 a#1', 2 connections to a]
  places: {a: '127.0.0.1:34793'}
an upgrade to HTTP/2:
  input: da01d2f4177e707d
  lines: ['4 x 200 [-] via_upstream tries=1 a#1', 1 connections to a]
  places: {a: '127.0.0.1:34203'}
answers that break off are errors:
  input: cda9a3f31f207268
  lines: ['10 x 200 [-] via_upstream tries=1 b#1; 10 x no answer [UPE] upstream_reset_after_response_started{protocol_error tries=1 a#1']
  places: {a: '127.0.0.1:36411', b: '127.0.0.1:41113'}
both hosts have failed already:
  input: c26d5b2f16f5f29e
  lines: ['some x 503 [URX] via_upstream tries=5 host1#1 host2#2 host2#3 host2#4 host2#5']
  places: {a: '127.0.0.1:42931', b: '127.0.0.1:39055'}
'both kinds: the shorter row counts':
  input: d5ac2db2f216d4e0
  lines: ['4 x 500 [-] via_upstream tries=1 b#1; 14 x 503 ''no healthy upstream'' [UH] no_healthy_upstream tries=1; 2 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:37055', b: '127.0.0.1:38273'}
by default a 500 is an answer:
  input: 00630522839aed06
  lines: ['1 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:34827'}
by default a 503 is an answer:
  input: 002f58ac46440653
  lines: ['1 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:35789'}
by default a gRPC call that is CANCELLED:
  input: 157d4da64ac4d9d3
  lines: ['1 x 200/0 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:45367'}
by default a gRPC call that is INTERNAL:
  input: adac0565d7eab31b
  lines: ['1 x 200/13 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:45297'}
by default a gRPC call that is UNAVAILABLE:
  input: d4611e366d1ec740
  lines: ['1 x 200/0 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:45401'}
by default a gRPC call that is UNAVAILABLE at its end:
  input: 0517d5ff944d01c3
  lines: ['1 x 200/14 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:42273'}
by default a refused connection is tried again:
  input: 20e3309adb8595c5
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. retried and the latest reset reason: remote connection failure'' [UF,URX] upstream_reset_before_response_started{remote_connection_failure tries=3']
  places: {a: '127.0.0.1:43725'}
by default a refused connection leads elsewhere:
  input: 9d2b56db5eb1fd8b
  lines: ['some x 200 [-] via_upstream tries=1 host1#1; some x 200 [-] via_upstream tries=2 host1#2']
  places: {a: '127.0.0.1:57401', b: '127.0.0.1:44919', c: '127.0.0.1:34089'}
by default a reset is a failure:
  input: 64f0d561aa912d51
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:36653'}
callers that leave say nothing of a host:
  input: 16765d5f56499aa8
  lines: ['3 x no answer [DC] downstream_remote_disconnect tries=1 a#1', '2 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:38045'}
calls that found no room say nothing of a host:
  input: e165d81bac104642
  lines: ['1 x 200 [-] via_upstream tries=1 a#1; 5 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1', '2 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:46635'}
calls wait for the only connection:
  input: aba2efc0916cc06d
  lines: ['4 x 200 [-] via_upstream tries=1 a#1', 1 connections to a]
  places: {a: '127.0.0.1:33183'}
'connect-failure: a reset':
  input: 21ab7169836f059c
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:42965'}
connections that idle are closed:
  input: 128eb9df32055be0
  lines: ['1 x 200 [-] via_upstream tries=1 a#1', '1 x 200 [-] via_upstream tries=1 a#1', 2 connections to a]
  places: {a: '127.0.0.1:35195'}
connections that idle are closed, as for bytes:
  input: d3595053f2238c17
  lines: ['1 x 200 [-] via_upstream tries=1 a#1', '1 x 200 [-] via_upstream tries=1 a#1', 2 connections to a]
  places: {a: '127.0.0.1:37435'}
each host has a connection beyond the limit:
  input: f3c6052ceb380b02
  lines: ['2 x 200 [-] via_upstream tries=1 a#1; 2 x 200 [-] via_upstream tries=1 b#1', '1 connections to a, 1 connections to b']
  places: {a: '127.0.0.1:43137', b: '127.0.0.1:42753'}
errors do not count:
  input: b2267f79983adfc1
  lines: ['20 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:44489'}
errors of calls that were under way:
  input: be2397cbdbade789
  lines: ['6 x 200 [-] via_upstream tries=1 b#1; 6 x 500 [-] via_upstream tries=1 a#1', '6 x 200 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:46763', b: '127.0.0.1:33167'}
failover to a region:
  input: d4cc36720fbd6b54
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:35213', b: '127.0.0.1:38063', c: '127.0.0.1:42341'}
  shares: {a: 0, c: 400}
failover to a region, where places weigh:
  input: 53cd81afed3993f9
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:39977', b: '127.0.0.1:35495', c: '127.0.0.1:39939', d: '127.0.0.1:38709', e: '127.0.0.1:45817'}
  shares: {a: 277, b: 0, c: 92, d: 31}
few are healthy, and all are asked:
  input: de27e9969619b6a1
  lines: [prelude, '5 x 200 [-] via_upstream tries=1 c#1; 5 x 500 [-] via_upstream tries=1 a#1; 5 x 500 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:40743', b: '127.0.0.1:36703', c: '127.0.0.1:40907'}
few are well anywhere:
  input: 812eb8523e82edeb
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a1: '127.0.0.1:42247', a2: '127.0.0.1:34093', a3: '127.0.0.1:37491', a4: '127.0.0.1:33609', b1: '127.0.0.1:40427', b2: '127.0.0.1:43759', b3: '127.0.0.1:35873', b4: '127.0.0.1:34043', b5: '127.0.0.1:45691', b6: '127.0.0.1:32875'}
  shares: {a1: 229, a2: 0, a3: 0, a4: 0, b1: 171, b2: 0, b3: 0, b4: 0, b5: 0, b6: 0}
few near ones are well, with a least:
  input: 451e658b982afc44
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:36253', b: '127.0.0.1:39899', c: '127.0.0.1:44741', d: '127.0.0.1:41343', e: '127.0.0.1:41557'}
  shares: {a: 0, b: 0, c: 143, d: 142, e: 115}
five errors by default:
  input: 8e647e962d63d7c6
  lines: ['15 x 200 [-] via_upstream tries=1 b#1; 5 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:36963', b: '127.0.0.1:46769'}
gRPC statuses at the end do not:
  input: 022313279b2d96ff
  lines: ['6 x 200/0 [-] via_upstream tries=1 b#1; 6 x 200/14 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:42695', b: '127.0.0.1:36123'}
gRPC statuses count:
  input: e157846a5b26feb3
  lines: ['9 x 200/0 [-] via_upstream tries=1 b#1; 3 x 200/14 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:39997', b: '127.0.0.1:43199'}
'gRPC: 5xx heeds no gRPC status':
  input: 2e231f6346a6abe6
  lines: ['1 x 200/14 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:33565'}
'gRPC: NOT_FOUND and RESOURCE_EXHAUSTED are none':
  input: c2ac0a3b71df3bb0
  lines: ['6 x 200/5 [-] via_upstream tries=1 a#1; 6 x 200/8 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:35437', b: '127.0.0.1:34615'}
'gRPC: UNAVAILABLE is a gateway error':
  input: d7f75792c641a1e9
  lines: ['10 x 200/13 [-] via_upstream tries=1 b#1; 2 x 200/14 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:39559', b: '127.0.0.1:38477'}
'gRPC: a reset':
  input: 7794dbe274e764a2
  lines: ['1 x 200/14 '''' [UR] upstream_reset_before_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:33815'}
'gRPC: an HTTP status':
  input: 9d1022d2e142500d
  lines: ['1 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:41483'}
'gRPC: tries without an answer in time':
  input: f6774ba3f10475bd
  lines: ['1 x 200/14 '''' [URX,UT] upstream_per_try_timeout tries=2 a#1 a#2']
  places: {a: '127.0.0.1:37167'}
'gRPC: what a backend is told of the timeout':
  input: 43ff2dcb88f787e2
  lines: ['1 x 200/0 [-] via_upstream tries=1 a#1 grpc-timeout=3000m x-envoy-expected-rq-timeout-ms=3000']
  places: {a: '127.0.0.1:38873'}
'gateway errors: 500 ends a row':
  input: 906f4fa2aa69f0f1
  lines: ['10 x 200 [-] via_upstream tries=1 b#1; 5 x 500 [-] via_upstream tries=1 a#1; 5 x 502 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:43133', b: '127.0.0.1:41857'}
'gateway errors: 500 is none':
  input: b1edff8e1cca715e
  lines: ['10 x 200 [-] via_upstream tries=1 b#1; 10 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:34895', b: '127.0.0.1:43181'}
'gateway errors: 503':
  input: 00bec7325bf4ea2a
  lines: ['18 x 200 [-] via_upstream tries=1 b#1; 2 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:36309', b: '127.0.0.1:32885'}
'gateway errors: refused connections':
  input: 4dfd556ae48e7024
  lines: ['18 x 200 [-] via_upstream tries=1 b#1; 2 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote connection failure'' [UF] upstream_reset_before_response_started{remote_connection_failure tries=1']
  places: {a: '127.0.0.1:59583', b: '127.0.0.1:38649'}
'gateway errors: timeouts':
  input: 21161fa47b14ee39
  lines: ['6 x 200 [-] via_upstream tries=1 b#1; 2 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:33737', b: '127.0.0.1:38561'}
'gateway-error: 502 and 504':
  input: e6524044c72cede7
  lines: ['1 x 200 [-] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:40055'}
'gateway-error: a 500':
  input: 2564b4eadb573dac
  lines: ['1 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:39989'}
'gateway-error: a reset':
  input: b2f654d11b86cdb5
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:44107'}
half are healthy, which is enough:
  input: 05184efa135ae591
  lines: ['7 x 200 [-] via_upstream tries=1 b#1; 3 x 500 [-] via_upstream tries=1 a#1', '10 x 200 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:36305', b: '127.0.0.1:44327'}
half of the near ones are ill:
  input: 1b6de685c160ac0f
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:35641', b: '127.0.0.1:40913', c: '127.0.0.1:34551', d: '127.0.0.1:45441'}
  shares: {a: 276, b: 0, c: 62, d: 62}
headers of a no:
  input: 736e925282df7b11
  lines: ['1 x 403 ''no'' x-no=n x-down=None location=/login [UAEX] ext_authz_denied tries=0 asked GET / b''''']
  places: {a: '127.0.0.1:34751', auth: '127.0.0.1:43917'}
headers of a yes:
  input: 75a3e3096c759a66
  lines: ['1 x 200 x-down=d x-no=None [-] via_upstream tries=1 asked GET / b'''' a#1 x-up=last x-no=None x-other=None x-a=None']
  places: {a: '127.0.0.1:33307', auth: '127.0.0.1:33531'}
hosts that have failed may be asked again:
  input: 98a32f5430cf9b91
  lines: ['some x 503 [URX] via_upstream tries=4 host1#1 host2#2 host1#3 host2#4']
  places: {a: '127.0.0.1:42587', b: '127.0.0.1:44611'}
internal:
  input: 878c63409f2fc638
  lines: ['1 x 200/0 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:44319'}
'internal: never better':
  input: 622894a8511e22e9
  lines: ['1 x 200/13 [URX] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:39585'}
keys by HTTP/2:
  input: 9e17b2efe13d1cd0
  lines: ['1 x 0: 200 [-] via_upstream tries=1 a#1; 1 x 10: 200 [-] via_upstream tries=1 b#1; 1 x 11: 200 [-] via_upstream tries=1 d#1; 1 x 12: 200 [-] via_upstream tries=1 d#1; 1 x 13: 200 [-] via_upstream tries=1 b#1; 1 x 14: 200 [-] via_upstream tries=1 d#1; 1 x 15: 200 [-] via_upstream tries=1 c#1; 1 x 16: 200 [-] via_upstream tries=1 c#1; 1 x 17: 200 [-] via_upstream tries=1 b#1; 1 x 18: 200 [-] via_upstream tries=1 c#1; 1 x 19: 200 [-] via_upstream tries=1 d#1; 1 x 1: 200 [-] via_upstream tries=1 e#1; 1 x 20: 200 [-] via_upstream tries=1 a#1; 1 x 21: 200 [-] via_upstream tries=1 b#1; 1 x 22: 200 [-] via_upstream tries=1 b#1; 1 x 23: 200 [-] via_upstream tries=1 d#1; 1 x 2: 200 [-] via_upstream tries=1 c#1; 1 x 3: 200 [-] via_upstream tries=1 e#1; 1 x 4: 200 [-] via_upstream tries=1 e#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 e#1; 1 x 7: 200 [-] via_upstream tries=1 a#1; 1 x 8: 200 [-] via_upstream tries=1 b#1; 1 x 9: 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:32801', b: '127.0.0.1:45363', c: '127.0.0.1:39405', d: '127.0.0.1:41289', e: '127.0.0.1:37941'}
keys by the host that is called:
  input: 32df7b935dc15b6b
  lines: ['3 x 200 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:44129', b: '127.0.0.1:43375', c: '127.0.0.1:40063', d: '127.0.0.1:40875', e: '127.0.0.1:44569'}
keys in places, when few are well:
  input: 0d58098402079ac4
  lines: [prelude, '1 x 0: 500 [-] via_upstream tries=1 a#1; 1 x 10: 500 [-] via_upstream tries=1 c#1; 1 x 11: 500 [-] via_upstream tries=1 a#1; 1 x 12: 500 [-] via_upstream tries=1 a#1; 1 x 13: 500 [-] via_upstream tries=1 b#1; 1 x 14: 500 [-] via_upstream tries=1 c#1; 1 x 15: 500 [-] via_upstream tries=1 a#1; 1 x 16: 500 [-] via_upstream tries=1 c#1; 1 x 17: 500 [-] via_upstream tries=1 a#1; 1 x 18: 500 [-] via_upstream tries=1 a#1; 1 x 19: 200 [-] via_upstream tries=1 d#1; 1 x 1: 500 [-] via_upstream tries=1 b#1; 1 x 20: 200 [-] via_upstream tries=1 d#1; 1 x 21: 500 [-] via_upstream tries=1 a#1; 1 x 22: 500 [-] via_upstream tries=1 c#1; 1 x 23: 500 [-] via_upstream tries=1 a#1; 1 x 24: 500 [-] via_upstream tries=1 a#1; 1 x 25: 500 [-] via_upstream tries=1 a#1; 1 x 26: 200 [-] via_upstream tries=1 d#1; 1 x 27: 500 [-] via_upstream tries=1 a#1; 1 x 28: 500 [-] via_upstream tries=1 a#1; 1 x 29: 500 [-] via_upstream tries=1 a#1; 1 x 2: 200 [-] via_upstream tries=1 d#1; 1 x 30: 500 [-] via_upstream tries=1 b#1; 1 x 31: 200 [-] via_upstream tries=1 d#1; 1 x 32: 500 [-] via_upstream tries=1 a#1; 1 x 33: 500 [-] via_upstream tries=1 a#1; 1 x 34: 500 [-] via_upstream tries=1 a#1; 1 x 35: 500 [-] via_upstream tries=1 a#1; 1 x 36: 200 [-] via_upstream tries=1 d#1; 1 x 37: 500 [-] via_upstream tries=1 a#1; 1 x 38: 500 [-] via_upstream tries=1 a#1; 1 x 39: 500 [-] via_upstream tries=1 a#1; 1 x 3: 500 [-] via_upstream tries=1 a#1; 1 x 4: 500 [-] via_upstream tries=1 b#1; 1 x 5: 200 [-] via_upstream tries=1 d#1; 1 x 6: 500 [-] via_upstream tries=1 a#1; 1 x 7: 500 [-] via_upstream tries=1 a#1; 1 x 8: 500 [-] via_upstream tries=1 a#1; 1 x 9: 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:43977', b: '127.0.0.1:44221', c: '127.0.0.1:38513', d: '127.0.0.1:44367', e: '127.0.0.1:35653'}
keys in two places:
  input: 3b5ec75a93dd42f2
  lines: ['1 x 0: 200 [-] via_upstream tries=1 a#1; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 200 [-] via_upstream tries=1 a#1; 1 x 12: 200 [-] via_upstream tries=1 a#1; 1 x 13: 200 [-] via_upstream tries=1 c#1; 1 x 14: 200 [-] via_upstream tries=1 d#1; 1 x 15: 200 [-] via_upstream tries=1 d#1; 1 x 16: 200 [-] via_upstream tries=1 b#1; 1 x 17: 200 [-] via_upstream tries=1 d#1; 1 x 18: 200 [-] via_upstream tries=1 d#1; 1 x 19: 200 [-] via_upstream tries=1 a#1; 1 x 1: 200 [-] via_upstream tries=1 d#1; 1 x 20: 200 [-] via_upstream tries=1 a#1; 1 x 21: 200 [-] via_upstream tries=1 c#1; 1 x 22: 200 [-] via_upstream tries=1 b#1; 1 x 23: 200 [-] via_upstream tries=1 d#1; 1 x 2: 200 [-] via_upstream tries=1 c#1; 1 x 3: 200 [-] via_upstream tries=1 a#1; 1 x 4: 200 [-] via_upstream tries=1 d#1; 1 x 5: 200 [-] via_upstream tries=1 d#1; 1 x 6: 200 [-] via_upstream tries=1 a#1; 1 x 7: 200 [-] via_upstream tries=1 a#1; 1 x 8: 200 [-] via_upstream tries=1 a#1; 1 x 9: 200 [-] via_upstream tries=1 d#1']
  places: {a: '127.0.0.1:38757', b: '127.0.0.1:37897', c: '127.0.0.1:42111', d: '127.0.0.1:37603', e: '127.0.0.1:33567'}
keys in two places, of which one is half ill:
  input: 791758100f0a2bbc
  lines: [prelude, '1 x 0: 200 [-] via_upstream tries=1 c#1; 1 x 10: 200 [-] via_upstream tries=1 e#1; 1 x 11: 200 [-] via_upstream tries=1 e#1; 1 x 12: 200 [-] via_upstream tries=1 e#1; 1 x 13: 200 [-] via_upstream tries=1 e#1; 1 x 14: 200 [-] via_upstream tries=1 b#1; 1 x 15: 200 [-] via_upstream tries=1 a#1; 1 x 16: 200 [-] via_upstream tries=1 e#1; 1 x 17: 200 [-] via_upstream tries=1 e#1; 1 x 18: 200 [-] via_upstream tries=1 a#1; 1 x 19: 200 [-] via_upstream tries=1 e#1; 1 x 1: 200 [-] via_upstream tries=1 a#1; 1 x 20: 200 [-] via_upstream tries=1 a#1; 1 x 21: 200 [-] via_upstream tries=1 b#1; 1 x 22: 200 [-] via_upstream tries=1 e#1; 1 x 23: 200 [-] via_upstream tries=1 a#1; 1 x 24: 200 [-] via_upstream tries=1 b#1; 1 x 25: 200 [-] via_upstream tries=1 e#1; 1 x 26: 200 [-] via_upstream tries=1 e#1; 1 x 27: 200 [-] via_upstream tries=1 c#1; 1 x 28: 200 [-] via_upstream tries=1 a#1; 1 x 29: 200 [-] via_upstream tries=1 a#1; 1 x 2: 200 [-] via_upstream tries=1 a#1; 1 x 30: 200 [-] via_upstream tries=1 e#1; 1 x 31: 200 [-] via_upstream tries=1 a#1; 1 x 32: 200 [-] via_upstream tries=1 b#1; 1 x 33: 200 [-] via_upstream tries=1 e#1; 1 x 34: 200 [-] via_upstream tries=1 b#1; 1 x 35: 200 [-] via_upstream tries=1 e#1; 1 x 36: 200 [-] via_upstream tries=1 e#1; 1 x 37: 200 [-] via_upstream tries=1 e#1; 1 x 38: 200 [-] via_upstream tries=1 e#1; 1 x 39: 200 [-] via_upstream tries=1 b#1; 1 x 3: 200 [-] via_upstream tries=1 b#1; 1 x 4: 200 [-] via_upstream tries=1 a#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 a#1; 1 x 7: 200 [-] via_upstream tries=1 b#1; 1 x 8: 200 [-] via_upstream tries=1 a#1; 1 x 9: 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:35207', b: '127.0.0.1:32955', c: '127.0.0.1:41331', d: '127.0.0.1:44565', e: '127.0.0.1:36793'}
keys of ejected hosts:
  input: bf0b223327496a4e
  lines: ['1 x 0: 200 [-] via_upstream tries=1 a#1; 1 x 10: 200 [-] via_upstream tries=1 d#1; 1 x 11: 200 [-] via_upstream tries=1 d#1; 1 x 12: 200 [-] via_upstream tries=1 d#1; 1 x 13: 200 [-] via_upstream tries=1 a#1; 1 x 14: 200 [-] via_upstream tries=1 e#1; 1 x 15: 200 [-] via_upstream tries=1 e#1; 1 x 16: 200 [-] via_upstream tries=1 e#1; 1 x 17: 200 [-] via_upstream tries=1 e#1; 1 x 18: 200 [-] via_upstream tries=1 d#1; 1 x 19: 200 [-] via_upstream tries=1 a#1; 1 x 1: 500 [-] via_upstream tries=1 c#1; 1 x 20: 200 [-] via_upstream tries=1 a#1; 1 x 21: 200 [-] via_upstream tries=1 a#1; 1 x 22: 200 [-] via_upstream tries=1 e#1; 1 x 23: 200 [-] via_upstream tries=1 d#1; 1 x 2: 500 [-] via_upstream tries=1 b#1; 1 x 3: 200 [-] via_upstream tries=1 e#1; 1 x 4: 200 [-] via_upstream tries=1 d#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 d#1; 1 x 7: 200 [-] via_upstream tries=1 e#1; 1 x 8: 200 [-] via_upstream tries=1 d#1; 1 x 9: 200 [-] via_upstream tries=1 a#1', '1 x 0: 200 [-] via_upstream tries=1 a#1; 1 x 10: 200 [-] via_upstream tries=1 d#1; 1 x 11: 200 [-] via_upstream tries=1 d#1; 1 x 12: 200 [-] via_upstream tries=1 d#1; 1 x 13: 200 [-] via_upstream tries=1 a#1; 1 x 14: 200 [-] via_upstream tries=1 e#1; 1 x 15: 200 [-] via_upstream tries=1 e#1; 1 x 16: 200 [-] via_upstream tries=1 e#1; 1 x 17: 200 [-] via_upstream tries=1 e#1; 1 x 18: 200 [-] via_upstream tries=1 d#1; 1 x 19: 200 [-] via_upstream tries=1 a#1; 1 x 1: 200 [-] via_upstream tries=1 a#1; 1 x 20: 200 [-] via_upstream tries=1 a#1; 1 x 21: 200 [-] via_upstream tries=1 a#1; 1 x 22: 200 [-] via_upstream tries=1 e#1; 1 x 23: 200 [-] via_upstream tries=1 d#1; 1 x 2: 200 [-] via_upstream tries=1 e#1; 1 x 3: 200 [-] via_upstream tries=1 e#1; 1 x 4: 200 [-] via_upstream tries=1 d#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 d#1; 1 x 7: 200 [-] via_upstream tries=1 e#1; 1 x 8: 200 [-] via_upstream tries=1 d#1; 1 x 9: 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:45585', b: '127.0.0.1:39181', c: '127.0.0.1:37015', d: '127.0.0.1:35835', e: '127.0.0.1:37809'}
keys stay near:
  input: ad95e40653c77ebc
  lines: ['1 x 0: 200 [-] via_upstream tries=1 b#1; 1 x 10: 200 [-] via_upstream tries=1 b#1; 1 x 11: 200 [-] via_upstream tries=1 a#1; 1 x 12: 200 [-] via_upstream tries=1 b#1; 1 x 13: 200 [-] via_upstream tries=1 a#1; 1 x 14: 200 [-] via_upstream tries=1 e#1; 1 x 15: 200 [-] via_upstream tries=1 b#1; 1 x 16: 200 [-] via_upstream tries=1 a#1; 1 x 17: 200 [-] via_upstream tries=1 a#1; 1 x 18: 200 [-] via_upstream tries=1 b#1; 1 x 19: 200 [-] via_upstream tries=1 b#1; 1 x 1: 200 [-] via_upstream tries=1 e#1; 1 x 20: 200 [-] via_upstream tries=1 a#1; 1 x 21: 200 [-] via_upstream tries=1 e#1; 1 x 22: 200 [-] via_upstream tries=1 b#1; 1 x 23: 200 [-] via_upstream tries=1 a#1; 1 x 2: 200 [-] via_upstream tries=1 e#1; 1 x 3: 200 [-] via_upstream tries=1 b#1; 1 x 4: 200 [-] via_upstream tries=1 b#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 e#1; 1 x 7: 200 [-] via_upstream tries=1 b#1; 1 x 8: 200 [-] via_upstream tries=1 e#1; 1 x 9: 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:44099', b: '127.0.0.1:41105', c: '127.0.0.1:40803', d: '127.0.0.1:42495', e: '127.0.0.1:45097'}
keys when all of a place are ill:
  input: 77cea546a137a85e
  lines: [prelude, '1 x 0: 200 [-] via_upstream tries=1 b#1; 1 x 10: 200 [-] via_upstream tries=1 b#1; 1 x 11: 200 [-] via_upstream tries=1 b#1; 1 x 12: 200 [-] via_upstream tries=1 c#1; 1 x 13: 200 [-] via_upstream tries=1 b#1; 1 x 14: 200 [-] via_upstream tries=1 b#1; 1 x 15: 200 [-] via_upstream tries=1 d#1; 1 x 16: 200 [-] via_upstream tries=1 b#1; 1 x 17: 200 [-] via_upstream tries=1 d#1; 1 x 18: 200 [-] via_upstream tries=1 d#1; 1 x 19: 200 [-] via_upstream tries=1 b#1; 1 x 1: 200 [-] via_upstream tries=1 b#1; 1 x 20: 200 [-] via_upstream tries=1 b#1; 1 x 21: 200 [-] via_upstream tries=1 c#1; 1 x 22: 200 [-] via_upstream tries=1 b#1; 1 x 23: 200 [-] via_upstream tries=1 c#1; 1 x 24: 200 [-] via_upstream tries=1 b#1; 1 x 25: 200 [-] via_upstream tries=1 b#1; 1 x 26: 200 [-] via_upstream tries=1 e#1; 1 x 27: 200 [-] via_upstream tries=1 d#1; 1 x 28: 200 [-] via_upstream tries=1 d#1; 1 x 29: 200 [-] via_upstream tries=1 b#1; 1 x 2: 200 [-] via_upstream tries=1 d#1; 1 x 30: 200 [-] via_upstream tries=1 b#1; 1 x 31: 200 [-] via_upstream tries=1 b#1; 1 x 32: 200 [-] via_upstream tries=1 b#1; 1 x 33: 200 [-] via_upstream tries=1 b#1; 1 x 34: 200 [-] via_upstream tries=1 d#1; 1 x 35: 200 [-] via_upstream tries=1 c#1; 1 x 36: 200 [-] via_upstream tries=1 b#1; 1 x 37: 200 [-] via_upstream tries=1 b#1; 1 x 38: 200 [-] via_upstream tries=1 d#1; 1 x 39: 200 [-] via_upstream tries=1 b#1; 1 x 3: 200 [-] via_upstream tries=1 c#1; 1 x 4: 200 [-] via_upstream tries=1 b#1; 1 x 5: 200 [-] via_upstream tries=1 b#1; 1 x 6: 200 [-] via_upstream tries=1 b#1; 1 x 7: 200 [-] via_upstream tries=1 b#1; 1 x 8: 200 [-] via_upstream tries=1 b#1; 1 x 9: 200 [-] via_upstream tries=1 d#1']
  places: {a: '127.0.0.1:43327', b: '127.0.0.1:41511', c: '127.0.0.1:44779', d: '127.0.0.1:46875', e: '127.0.0.1:35323'}
keys when few are well:
  input: 427cb4feda5e8fcc
  lines: ['1 x 0: 500 [-] via_upstream tries=1 b#1; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 200 [-] via_upstream tries=1 a#1; 1 x 12: 200 [-] via_upstream tries=1 e#1; 1 x 13: 200 [-] via_upstream tries=1 a#1; 1 x 14: 500 [-] via_upstream tries=1 c#1; 1 x 15: 200 [-] via_upstream tries=1 e#1; 1 x 16: 500 [-] via_upstream tries=1 c#1; 1 x 17: 200 [-] via_upstream tries=1 e#1; 1 x 18: 500 [-] via_upstream tries=1 b#1; 1 x 19: 200 [-] via_upstream tries=1 e#1; 1 x 1: 200 [-] via_upstream tries=1 e#1; 1 x 20: 500 [-] via_upstream tries=1 d#1; 1 x 21: 500 [-] via_upstream tries=1 d#1; 1 x 22: 500 [-] via_upstream tries=1 c#1; 1 x 23: 200 [-] via_upstream tries=1 a#1; 1 x 24: 500 [-] via_upstream tries=1 c#1; 1 x 25: 500 [-] via_upstream tries=1 b#1; 1 x 26: 500 [-] via_upstream tries=1 c#1; 1 x 27: 200 [-] via_upstream tries=1 e#1; 1 x 28: 500 [-] via_upstream tries=1 c#1; 1 x 29: 500 [-] via_upstream tries=1 d#1; 1 x 2: 500 [-] via_upstream tries=1 c#1; 1 x 30: 500 [-] via_upstream tries=1 d#1; 1 x 31: 200 [-] via_upstream tries=1 e#1; 1 x 32: 200 [-] via_upstream tries=1 a#1; 1 x 33: 500 [-] via_upstream tries=1 b#1; 1 x 34: 500 [-] via_upstream tries=1 b#1; 1 x 35: 500 [-] via_upstream tries=1 d#1; 1 x 36: 200 [-] via_upstream tries=1 e#1; 1 x 37: 200 [-] via_upstream tries=1 e#1; 1 x 38: 200 [-] via_upstream tries=1 e#1; 1 x 39: 200 [-] via_upstream tries=1 a#1; 1 x 3: 200 [-] via_upstream tries=1 a#1; 1 x 4: 200 [-] via_upstream tries=1 e#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 500 [-] via_upstream tries=1 d#1; 1 x 7: 500 [-] via_upstream tries=1 b#1; 1 x 8: 500 [-] via_upstream tries=1 d#1; 1 x 9: 500 [-] via_upstream tries=1 d#1', '1 x 0: 500 [-] via_upstream tries=1 b#1; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 200 [-] via_upstream tries=1 a#1; 1 x 12: 200 [-] via_upstream tries=1 e#1; 1 x 13: 200 [-] via_upstream tries=1 a#1; 1 x 14: 500 [-] via_upstream tries=1 c#1; 1 x 15: 200 [-] via_upstream tries=1 e#1; 1 x 16: 500 [-] via_upstream tries=1 c#1; 1 x 17: 200 [-] via_upstream tries=1 e#1; 1 x 18: 500 [-] via_upstream tries=1 b#1; 1 x 19: 200 [-] via_upstream tries=1 e#1; 1 x 1: 500 [-] via_upstream tries=1 b#1; 1 x 20: 500 [-] via_upstream tries=1 d#1; 1 x 21: 500 [-] via_upstream tries=1 d#1; 1 x 22: 500 [-] via_upstream tries=1 c#1; 1 x 23: 200 [-] via_upstream tries=1 a#1; 1 x 2: 500 [-] via_upstream tries=1 c#1; 1 x 3: 500 [-] via_upstream tries=1 d#1; 1 x 4: 500 [-] via_upstream tries=1 b#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 500 [-] via_upstream tries=1 d#1; 1 x 7: 500 [-] via_upstream tries=1 b#1; 1 x 8: 500 [-] via_upstream tries=1 d#1; 1 x 9: 500 [-] via_upstream tries=1 d#1']
  places: {a: '127.0.0.1:44329', b: '127.0.0.1:40899', c: '127.0.0.1:36443', d: '127.0.0.1:45757', e: '127.0.0.1:37309'}
keys when half of the near hosts are ill:
  input: fe6b4b3def56e44e
  lines: [prelude, '1 x 0: 200 [-] via_upstream tries=1 a#1; 1 x 10: 200 [-] via_upstream tries=1 a#1; 1 x 11: 200 [-] via_upstream tries=1 a#1; 1 x 12: 200 [-] via_upstream tries=1 d#1; 1 x 13: 200 [-] via_upstream tries=1 a#1; 1 x 14: 200 [-] via_upstream tries=1 a#1; 1 x 15: 200 [-] via_upstream tries=1 a#1; 1 x 16: 200 [-] via_upstream tries=1 a#1; 1 x 17: 200 [-] via_upstream tries=1 a#1; 1 x 18: 200 [-] via_upstream tries=1 a#1; 1 x 19: 200 [-] via_upstream tries=1 a#1; 1 x 1: 200 [-] via_upstream tries=1 a#1; 1 x 20: 200 [-] via_upstream tries=1 a#1; 1 x 21: 200 [-] via_upstream tries=1 c#1; 1 x 22: 200 [-] via_upstream tries=1 a#1; 1 x 23: 200 [-] via_upstream tries=1 a#1; 1 x 24: 200 [-] via_upstream tries=1 a#1; 1 x 25: 200 [-] via_upstream tries=1 a#1; 1 x 26: 200 [-] via_upstream tries=1 a#1; 1 x 27: 200 [-] via_upstream tries=1 a#1; 1 x 28: 200 [-] via_upstream tries=1 a#1; 1 x 29: 200 [-] via_upstream tries=1 a#1; 1 x 2: 200 [-] via_upstream tries=1 a#1; 1 x 30: 200 [-] via_upstream tries=1 a#1; 1 x 31: 200 [-] via_upstream tries=1 d#1; 1 x 32: 200 [-] via_upstream tries=1 a#1; 1 x 33: 200 [-] via_upstream tries=1 a#1; 1 x 34: 200 [-] via_upstream tries=1 a#1; 1 x 35: 200 [-] via_upstream tries=1 a#1; 1 x 36: 200 [-] via_upstream tries=1 a#1; 1 x 37: 200 [-] via_upstream tries=1 a#1; 1 x 38: 200 [-] via_upstream tries=1 d#1; 1 x 39: 200 [-] via_upstream tries=1 c#1; 1 x 3: 200 [-] via_upstream tries=1 c#1; 1 x 4: 200 [-] via_upstream tries=1 a#1; 1 x 5: 200 [-] via_upstream tries=1 a#1; 1 x 6: 200 [-] via_upstream tries=1 a#1; 1 x 7: 200 [-] via_upstream tries=1 a#1; 1 x 8: 200 [-] via_upstream tries=1 a#1; 1 x 9: 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:42379', b: '127.0.0.1:37571', c: '127.0.0.1:32771', d: '127.0.0.1:40363', e: '127.0.0.1:34789'}
limits and one connection:
  input: 4bc7096398fb99cc
  lines: ['3 x 200 [-] via_upstream tries=1 a#1; 2 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1']
  places: {a: '127.0.0.1:38651'}
local errors mean nothing if they are not split:
  input: 075f7d9efeca9a77
  lines: ['16 x 200 [-] via_upstream tries=1 b#1; 4 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote connection failure'' [UF] upstream_reset_before_response_started{remote_connection_failure tries=1']
  places: {a: '127.0.0.1:41459', b: '127.0.0.1:36875'}
more headers, and another path:
  input: 63891e651f49d3b8
  lines: ['1 x 200 [-] via_upstream tries=1 asked GET /check/x?y=z b'''' x-a=b''over'' x-new=b''3 /x?y=z'' a#1']
  places: {a: '127.0.0.1:37923', auth: '127.0.0.1:43253'}
more pending than requests:
  input: 1b479a1b9887c118
  lines: ['5 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:40263'}
nine to one:
  input: 7212672a5ba3a126
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:44983', new: '127.0.0.1:41609'}
  shares: {a: 363, new: 37}
'no retries: a refused connection':
  input: c5b81eefbd99e30f
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote connection failure'' [UF] upstream_reset_before_response_started{remote_connection_failure tries=1']
  places: {a: '127.0.0.1:48353'}
nobody else is there:
  input: 7235a5af5c4b8940
  lines: ['3 x 500 [-] via_upstream tries=1 a#1; 17 x 503 ''no healthy upstream'' [UH] no_healthy_upstream tries=1']
  places: {a: '127.0.0.1:37915'}
nobody is healthy, and all are asked:
  input: 12a50664f7466e1a
  lines: ['4 x 500 [-] via_upstream tries=1 a#1; 4 x 500 [-] via_upstream tries=1 b#1', '5 x 500 [-] via_upstream tries=1 a#1; 5 x 500 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:39815', b: '127.0.0.1:43893'}
nobody is healthy, and nobody is asked:
  input: 6f2ed8b1b4037934
  lines: ['3 x 500 [-] via_upstream tries=1 a#1; 3 x 500 [-] via_upstream tries=1 b#1; 2 x 503 ''no healthy upstream'' [UH] no_healthy_upstream tries=1', '10 x 503 ''no healthy upstream'' [UH] no_healthy_upstream tries=1']
  places: {a: '127.0.0.1:45199', b: '127.0.0.1:37379'}
nobody is there to be asked:
  input: 3891e2ae9f5b48ef
  lines: ['1 x 403 '''' [UAEX] ext_authz_error tries=0']
  places: {a: '127.0.0.1:45289', auth: '127.0.0.1:37131'}
nobody is there to connect to:
  input: c3e2539673fcb663
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection timeout'' [UF] upstream_reset_before_response_started{connection_timeout tries=1']
  places: {a: '127.0.0.77:48821'}
nobody is there to connect to, for several:
  input: 74cfca01fc52dd28
  lines: ['4 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote connection failure'' [UF] upstream_reset_before_response_started{remote_connection_failure tries=1']
  places: {a: '127.0.0.1:46563'}
nobody is there to connect to, twice:
  input: 593d205637a0adaf
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. retried and the latest reset reason: connection timeout'' [UF,URX] upstream_reset_before_response_started{connection_timeout tries=3']
  places: {a: '127.0.0.77:34331'}
nobody stays by a cookie yet:
  input: 68af1fd899d0b273
  lines: ['1 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6Mzg0MTc="; Path=/; HttpOnly [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:38417'}
nobody wants to hear of a place:
  input: efaf6d566dd141b7
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:39909', b: '127.0.0.1:42403'}
  shares: {a: 200, b: 200}
old connections are closed:
  input: 1aec71fdd62f28b0
  lines: ['1 x 200 [-] via_upstream tries=1 a#1', '1 x 200 [-] via_upstream tries=1 a#1', '1 x 200 [-] via_upstream tries=1 a#1', 2 connections to a]
  places: {a: '127.0.0.1:38307'}
old connections by HTTP/2:
  input: fdf3171fe8b01a00
  lines: ['3 x 200 [-] via_upstream tries=1 a#1', 3 connections to a]
  places: {a: '127.0.0.1:41365'}
one call may wait:
  input: 0c62c9b6759e91f3
  lines: ['2 x 200 x-envoy-overloaded=None content-type=None [-] via_upstream tries=1 a#1; 2 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' x-envoy-overloaded=true content-type=text/plain [UO] upstream_reset_before_response_started{overflow tries=1']
  places: {a: '127.0.0.1:39207'}
one call may wait, and others are tried again:
  input: 14442610f3c87bd2
  lines: ['2 x 200 [-] via_upstream tries=1 a#1; 2 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1']
  places: {a: '127.0.0.1:46401'}
one connection by HTTP/2:
  input: eea7266bcb72c13a
  lines: ['4 x 200 [-] via_upstream tries=1 a#1', 1 connections to a]
  places: {a: '127.0.0.1:45243'}
one connection for many calls by HTTP/2:
  input: e530250710663ecb
  lines: ['4 x 200 [-] via_upstream tries=1 a#1', 1 connections to a]
  places: {a: '127.0.0.1:41693'}
one connection serves one call after the other:
  input: 6b504f989f67f88e
  lines: ['6 x 200 [-] via_upstream tries=1 a#1', 1 connections to a]
  places: {a: '127.0.0.1:43801'}
one host is full, and the other is not asked:
  input: 1a2890ed49f2c0a9
  lines: ['some x 200 [-] via_upstream tries=1 host1#1; some x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1']
  places: {a: '127.0.0.1:38665', b: '127.0.0.1:34095'}
one retry at a time:
  input: 3f8524370a21928b
  lines: ['3 x 503 [UO] via_upstream tries=1 a#1; 1 x 503 [URX] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:37443'}
other codes are errors:
  input: d80579c695b8c09d
  lines: ['17 x 200 [-] via_upstream tries=1 b#1; 3 x 429 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:38073', b: '127.0.0.1:33117'}
other codes as gateway errors:
  input: ada9b84c6a82a05f
  lines: ['18 x 429 [-] via_upstream tries=1 a#1; 2 x 502 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:44623', b: '127.0.0.1:39421'}
'other codes: a gRPC call that HTTP answers':
  input: 0ed9efe6ff738d6a
  lines: ['6 x 200/0 [-] via_upstream tries=1 b#1; 6 x 429 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:37563', b: '127.0.0.1:35567'}
'other codes: a gRPC call that HTTP answers with 200, in head and end':
  input: 3e351a4ee9dccff7
  lines: ['6 x 200/0 [-] via_upstream tries=1 b#1; 6 x 200/14 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:38587', b: '127.0.0.1:42265'}
'other codes: a gRPC call that HTTP answers with another error':
  input: 304611f93de5abf4
  lines: ['9 x 200/0 [-] via_upstream tries=1 b#1; 3 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:46815', b: '127.0.0.1:33919'}
'other codes: a reset counts among them':
  input: e30b09fc25a2473a
  lines: ['17 x 200 [-] via_upstream tries=1 b#1; 2 x 429 [-] via_upstream tries=1 a#1; 1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:38867', b: '127.0.0.1:34461'}
'other codes: an answer that is none of them ends a row':
  input: b7095f17d2879f5d
  lines: ['10 x 200 [-] via_upstream tries=1 b#1; 7 x 429 [-] via_upstream tries=1 a#1; 3 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:43189', b: '127.0.0.1:42343'}
'other codes: gRPC':
  input: cf808f801897e7a0
  lines: ['9 x 200/0 [-] via_upstream tries=1 b#1; 3 x 200/14 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:38951', b: '127.0.0.1:45397'}
'other codes: gRPC has its own':
  input: e0925fe838abb626
  lines: ['9 x 200/0 [-] via_upstream tries=1 b#1; 3 x 200/14 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:35693', b: '127.0.0.1:44907'}
'other codes: gRPC without a status':
  input: d902150e13ce73e1
  lines: ['6 x 200 [-] via_upstream tries=1 a#1; 6 x 200/0 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:45785', b: '127.0.0.1:40959'}
'other codes: gRPC''s RESOURCE_EXHAUSTED':
  input: a67ed5a54ef3aa25
  lines: ['6 x 200/0 [-] via_upstream tries=1 b#1; 6 x 200/8 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:38355', b: '127.0.0.1:38245'}
overflow of a gRPC call:
  input: db27f9bb9acde438
  lines: ['1 x 200 [-] via_upstream tries=1 a#1; 1 x 200/14 '''' [UO] upstream_reset_before_response_started{overflow tries=1']
  places: {a: '127.0.0.1:45091'}
pending calls by HTTP/2:
  input: f4c6c2af16eade19
  lines: ['4 x 200 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:34911'}
refused connections are errors:
  input: 8ebf43b652a0402d
  lines: ['17 x 200 [-] via_upstream tries=1 b#1; 3 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote connection failure'' [UF] upstream_reset_before_response_started{remote_connection_failure tries=1']
  places: {a: '127.0.0.1:45587', b: '127.0.0.1:41709'}
refused, and ejected between two tries:
  input: 0f5e15418a56577a
  lines: ['1 x 503 ''no healthy upstream'' [UH] no_healthy_upstream tries=2', '1 x 503 ''no healthy upstream'' [UH] no_healthy_upstream tries=1']
  places: {a: '127.0.0.1:38327'}
'refused-stream: a reset stream':
  input: 1509abea3f77c21d
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote reset'' [UR] upstream_reset_before_response_started{remote_reset tries=1 a#1']
  places: {a: '127.0.0.1:40425'}
'reset-before-request: a refused connection':
  input: 36b9effdf83e82cb
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. retried and the latest reset reason: remote connection failure'' [UF,URX] upstream_reset_before_response_started{remote_connection_failure tries=2']
  places: {a: '127.0.0.1:56315'}
'reset-before-request: a reset after it':
  input: f1830f9004fe74d5
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:43619'}
'reset: a 503':
  input: 0428af19d0d54835
  lines: ['1 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:45899'}
'reset: a refused connection':
  input: efcc498d783561aa
  lines: ['1 x 503 ''upstream connect error or disconnect/reset before headers. retried and the latest reset reason: remote connection failure'' [UF,URX] upstream_reset_before_response_started{remote_connection_failure tries=2']
  places: {a: '127.0.0.1:51347'}
'reset: a reset':
  input: eb39a3572e55f674
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:45815'}
'reset: after the answer has begun':
  input: 7c895a1fc93137cc
  lines: ['1 x no answer [UPE] upstream_reset_after_response_started{protocol_error tries=1 a#1']
  places: {a: '127.0.0.1:39449'}
resets are errors:
  input: 39fa34145dfa18d9
  lines: ['17 x 200 [-] via_upstream tries=1 b#1; 3 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:38193', b: '127.0.0.1:45031'}
resource-exhausted and deadline-exceeded:
  input: 3d1c5071d8cdf742
  lines: ['1 x 200/0 [-] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:33383'}
'retriable-4xx: a 404':
  input: 6df4e895860eaba6
  lines: ['1 x 404 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:35849'}
'retriable-4xx: a 409':
  input: 22da44870d157e84
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:42919'}
retries count among requests:
  input: 80bef4a8edce39de
  lines: ['1 x 200 [-] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:40515'}
retries hide an ejection:
  input: 4d3a3d6ae8958988
  lines: ['some x 200 [-] via_upstream tries=1 host1#1; some x 200 [-] via_upstream tries=2 host1#1 host2#2']
  places: {a: '127.0.0.1:40685', b: '127.0.0.1:34737'}
'split: a connection that is made ends a row':
  input: fc60379bda06e7a9
  lines: ['7 x 200 [-] via_upstream tries=1 a#1; 10 x 200 [-] via_upstream tries=1 b#1; 3 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:36067', b: '127.0.0.1:41733'}
'split: answers are answers':
  input: f8efdca47a63e3dd
  lines: ['17 x 200 [-] via_upstream tries=1 b#1; 3 x 503 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:33411', b: '127.0.0.1:41657'}
'split: five refused connections by default':
  input: 0bcf965e5224bb41
  lines: ['15 x 200 [-] via_upstream tries=1 b#1; 5 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote connection failure'' [UF] upstream_reset_before_response_started{remote_connection_failure tries=1']
  places: {a: '127.0.0.1:55495', b: '127.0.0.1:43633'}
'split: gRPC statuses are answers':
  input: f1469794b9d1ebea
  lines: ['9 x 200/0 [-] via_upstream tries=1 b#1; 3 x 200/14 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:34671', b: '127.0.0.1:45283'}
'split: nobody says how many':
  input: 8bf7cb028953c015
  lines: ['15 x 200 [-] via_upstream tries=1 b#1; 5 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote connection failure'' [UF] upstream_reset_before_response_started{remote_connection_failure tries=1']
  places: {a: '127.0.0.1:40801', b: '127.0.0.1:43231'}
'split: refused connections by themselves':
  input: b0a1a332658243d1
  lines: ['18 x 200 [-] via_upstream tries=1 b#1; 2 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: remote connection failure'' [UF] upstream_reset_before_response_started{remote_connection_failure tries=1']
  places: {a: '127.0.0.1:36459', b: '127.0.0.1:45309'}
'split: resets':
  input: 34b89aeaeefee542
  lines: ['10 x 200 [-] via_upstream tries=1 b#1; 10 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:36907', b: '127.0.0.1:37251'}
'split: timeouts':
  input: 906358846078aabf
  lines: ['5 x 200 [-] via_upstream tries=1 b#1; 5 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:39475', b: '127.0.0.1:40583'}
staying by HTTP/2:
  input: 5211adaa40599e4c
  lines: ['2 x 200 set-cookie=None [-] via_upstream tries=1 a#1', '2 x 200 set-cookie=None [-] via_upstream tries=1 b#1', '2 x 200 set-cookie=None [-] via_upstream tries=1 c#1']
  places: {a: '127.0.0.1:36959', b: '127.0.0.1:46515', c: '127.0.0.1:38517', d: '127.0.0.1:34505', e: '127.0.0.1:35997'}
staying by a cookie:
  input: 9082fdb14c1c1710
  lines: ['4 x 200 set-cookie=None [-] via_upstream tries=1 a#1', '4 x 200 set-cookie=None [-] via_upstream tries=1 b#1', '4 x 200 set-cookie=None [-] via_upstream tries=1 c#1', '4 x 200 set-cookie=None [-] via_upstream tries=1 d#1', '4 x 200 set-cookie=None [-] via_upstream tries=1 e#1']
  places: {a: '127.0.0.1:36077', b: '127.0.0.1:39189', c: '127.0.0.1:46079', d: '127.0.0.1:38843', e: '127.0.0.1:33221'}
staying by a header:
  input: 0f580825ce7e240d
  lines: ['4 x 200 x-stay=None [-] via_upstream tries=1 a#1', '4 x 200 x-stay=None [-] via_upstream tries=1 b#1', '4 x 200 x-stay=None [-] via_upstream tries=1 c#1', '4 x 200 x-stay=None [-] via_upstream tries=1 d#1', '4 x 200 x-stay=None [-] via_upstream tries=1 e#1']
  places: {a: '127.0.0.1:37781', b: '127.0.0.1:41457', c: '127.0.0.1:33683', d: '127.0.0.1:35311', e: '127.0.0.1:45175'}
staying goes before hashing:
  input: 6ca8d53d3a1d2ac8
  lines: ['3 x 200 [-] via_upstream tries=1 a#1', '3 x 200 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:38591', b: '127.0.0.1:38781', c: '127.0.0.1:34179', d: '127.0.0.1:35697', e: '127.0.0.1:34939'}
staying with a host that fails:
  input: ca5d47d37812ef09
  lines: ['2 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6MzQ4NDk="; Path=/; HttpOnly [-] via_upstream tries=2 a#1 b#2']
  places: {a: '127.0.0.1:45963', b: '127.0.0.1:34849'}
staying with a host that has gone:
  input: 48ecffd288a3f413
  lines: ['2 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6NDQ4MDc="; Path=/; HttpOnly [-] via_upstream tries=2 b#2']
  places: {a: '127.0.0.1:35667', b: '127.0.0.1:44807'}
staying with a host that is ejected:
  input: 091c107129ae7025
  lines: ['2 x 503 set-cookie=None [-] via_upstream tries=1 a#1', '3 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6MzU3NDk="; Path=/; HttpOnly [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:37669', b: '127.0.0.1:35749'}
staying, and a host that nobody knows:
  input: ba7ab4b675a9b887
  lines: ['1 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6NDY1MjM="; Path=/; HttpOnly [-] via_upstream tries=1 a#1', '1 x 200 set-cookie=stay="Cg8xMjcuMC4wLjE6NDY1MjM="; Path=/; HttpOnly [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:46523'}
streams and requests of a connection:
  input: 8c13beff6577a5d4
  lines: ['6 x 200 [-] via_upstream tries=1 a#1', 3 connections to a]
  places: {a: '127.0.0.1:44813'}
ten hosts, of which ten percent may go:
  input: 69434ca8e6a244ad
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 host1#1; some x 500 [-] via_upstream tries=1 host1#1']
  places: {a: '127.0.0.1:45507', b: '127.0.0.1:40581', c: '127.0.0.1:41485', d: '127.0.0.1:46429', e: '127.0.0.1:40253', f: '127.0.0.1:35639', g: '127.0.0.1:33455', h: '127.0.0.1:37479', i: '127.0.0.1:35439', j: '127.0.0.1:43063'}
ten percent by default:
  input: 2c6f157158a2ec25
  lines: ['10 x 200 [-] via_upstream tries=1 b#1; 10 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:41877', b: '127.0.0.1:40241'}
ten percent of two hosts is nobody:
  input: 44b44e257f2a8ff5
  lines: ['10 x 200 [-] via_upstream tries=1 b#1; 10 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:37853', b: '127.0.0.1:46659'}
the beginning of a body:
  input: b645e50c4e004924
  lines: ['1 x 200 [-] via_upstream tries=1 asked POST / b''1234567890'' x-envoy-auth-partial-body=b''true'' a#1', '1 x 200 [-] via_upstream tries=1 asked POST / b''1234567890'' x-envoy-auth-partial-body=b''false'' a#1']
  places: {a: '127.0.0.1:36293', auth: '127.0.0.1:40943'}
the caller's address:
  input: 1bf808dfbd123777
  lines: ['6 x 200 [-] via_upstream tries=1 e#1']
  places: {a: '127.0.0.1:43127', b: '127.0.0.1:46379', c: '127.0.0.1:38687', d: '127.0.0.1:45583', e: '127.0.0.1:46381'}
the client's protocol:
  input: f852a07dc4050ed4
  lines: ['2 x 200 [-] via_upstream tries=1 a#1', '2 x 200 [-] via_upstream tries=1 a#1', 2 connections to a]
  places: {a: '127.0.0.1:44417'}
the host that has failed is named again and again:
  input: c530cad2e398477d
  lines: ['1 x 503 [URX] via_upstream tries=2 a#1 a#2']
  places: {a: '127.0.0.1:44111', b: '127.0.0.1:37159'}
the nearest:
  input: eb705b37bb086cce
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:42661', b: '127.0.0.1:41211', c: '127.0.0.1:38905', d: '127.0.0.1:33693'}
  shares: {a: 400}
'the nearest is ill: the next subzone':
  input: e769dbf5ab949600
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:42825', b: '127.0.0.1:39673', c: '127.0.0.1:38483', d: '127.0.0.1:44403'}
  shares: {a: 0, b: 400}
three errors in a row:
  input: d8e89ea375a79605
  lines: ['17 x 200 [-] via_upstream tries=1 b#1; 3 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:40123', b: '127.0.0.1:44909'}
three errors, but never in a row:
  input: bc7d59750f8007ea
  lines: ['3 x 200 [-] via_upstream tries=1 a#1; 10 x 200 [-] via_upstream tries=1 b#1; 7 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:35369', b: '127.0.0.1:41441'}
three places, each half ill:
  input: 9f9cbdbd8c5b1153
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a1: '127.0.0.1:44071', a2: '127.0.0.1:44825', b1: '127.0.0.1:42457', b2: '127.0.0.1:45801', c1: '127.0.0.1:42203', c2: '127.0.0.1:36507'}
  shares: {a1: 283, a2: 0, b1: 117, b2: 0}
three places, each half ill, and a least:
  input: 5e54c5d4fd417c0c
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a1: '127.0.0.1:46489', a2: '127.0.0.1:39401', b1: '127.0.0.1:45195', b2: '127.0.0.1:33509', c1: '127.0.0.1:39467', c2: '127.0.0.1:46359'}
  shares: {a1: 279, a2: 0, b1: 121, b2: 0}
timeouts are errors:
  input: 6c5ab06514035f1d
  lines: ['5 x 200 [-] via_upstream tries=1 b#1; 3 x 504 ''upstream request timeout'' [UT] response_timeout tries=1 a#1']
  places: {a: '127.0.0.1:44053', b: '127.0.0.1:40569'}
tries go through three places:
  input: ad9fb75f65c2f6ad
  lines: ['3 x 503 [URX] via_upstream tries=7 a#1 a#2 b#3 b#4 c#5 c#6 a#7']
  places: {a: '127.0.0.1:34183', b: '127.0.0.1:42155', c: '127.0.0.1:36573'}
tries go to other localities:
  input: d9a1aa0c27977474
  lines: ['6 x 200 [-] via_upstream tries=3 a#1 a#2 b#3']
  places: {a: '127.0.0.1:40125', b: '127.0.0.1:36821'}
tries stay in their place:
  input: 92c615a3e79d6a90
  lines: ['3 x 503 [URX] via_upstream tries=4 a#1 a#2 a#3 a#4']
  places: {a: '127.0.0.1:35093', b: '127.0.0.1:34919'}
tries stay with the service that was chosen:
  input: d688408d89e28d0e
  lines: ['some x 503 [URX] via_upstream tries=2 host1#1 host1#2']
  places: {a: '127.0.0.1:34907', new: '127.0.0.1:45787'}
tries that take too long are errors:
  input: ecae73267808fa9b
  lines: ['some x 200 [-] via_upstream tries=1 host1#1; some x 200 [-] via_upstream tries=2 host1#1 host2#2']
  places: {a: '127.0.0.1:33931', b: '127.0.0.1:43863'}
tries without an answer in time:
  input: 98df20fdfd47c73d
  lines: ['1 x 504 ''upstream request timeout'' [URX,UT] upstream_per_try_timeout tries=2 a#1 a#2']
  places: {a: '127.0.0.1:40839'}
two alike:
  input: 7f678ee77c74cf82
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:43459', b: '127.0.0.1:35103'}
  shares: {a: 205, b: 195}
two calls at a time:
  input: 1ecef9b9492a84d4
  lines: ['2 x 200 [-] via_upstream tries=1 a#1; 2 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1']
  places: {a: '127.0.0.1:33899'}
two calls at a time by HTTP/2:
  input: dd25dad364a87d65
  lines: ['2 x 200 [-] via_upstream tries=1 a#1; 2 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1', 1 connections to a]
  places: {a: '127.0.0.1:46261'}
two connections, two waiting:
  input: e52308de8c446932
  lines: ['4 x 200 [-] via_upstream tries=1 a#1; 2 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1', 2 connections to a]
  places: {a: '127.0.0.1:33115'}
two copies:
  input: 35b70e355c6d7590
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 copy#1 new#1']
  places: {a: '127.0.0.1:35695', copy: '127.0.0.1:36581', new: '127.0.0.1:40157'}
two hosts have one limit:
  input: b255701cb0d00494
  lines: ['some x 200 [-] via_upstream tries=1 host1#1; some x 503 ''upstream connect error or disconnect/reset before headers. reset reason: overflow'' [UO] upstream_reset_before_response_started{overflow tries=1']
  places: {a: '127.0.0.1:43785', b: '127.0.0.1:36931'}
two of four near ones are ill:
  input: 7094f982fe648bb3
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:41387', b: '127.0.0.1:45051', c: '127.0.0.1:40407', d: '127.0.0.1:37429', e: '127.0.0.1:46651'}
  shares: {a: 0, b: 0, c: 142, d: 141, e: 117}
two places, a quarter well, and a least:
  input: 7d1105b1bef58deb
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1; some x 500 [-] via_upstream tries=1 any#1']
  places: {a1: '127.0.0.1:38189', a2: '127.0.0.1:36515', a3: '127.0.0.1:34719', a4: '127.0.0.1:46783', b1: '127.0.0.1:40551', b2: '127.0.0.1:42357', b3: '127.0.0.1:33801', b4: '127.0.0.1:38909'}
  shares: {a1: 51, a2: 52, a3: 52, a4: 52, b1: 48, b2: 48, b3: 49, b4: 48}
two streams a connection:
  input: 2c48f3189f990ab6
  lines: ['4 x 200 [-] via_upstream tries=1 a#1', 2 connections to a]
  places: {a: '127.0.0.1:41453'}
unavailable and cancelled:
  input: 857bb3c4fe47abba
  lines: ['1 x 200/0 [-] via_upstream tries=3 a#1 a#2 a#3']
  places: {a: '127.0.0.1:41863'}
weights by chance:
  input: 4fe3a6d4f31ab83f
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:37415', b: '127.0.0.1:44289'}
  shares: {a: 197, b: 203}
weights by least requests:
  input: ed7aa67128e61488
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:43055', b: '127.0.0.1:40355'}
  shares: {a: 300, b: 100}
weights in turn:
  input: b87468634df9a05a
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:33435', b: '127.0.0.1:39377'}
  shares: {a: 300, b: 100}
weights of hosts in places that weigh:
  input: 8f66b41ea57bed4b
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:43263', b: '127.0.0.1:45431', c: '127.0.0.1:44407', d: '127.0.0.1:36839'}
  shares: {a: 180, b: 60, c: 80, d: 80}
weights, and one is ejected:
  input: eac1a64888b9048b
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:37459', b: '127.0.0.1:46169', c: '127.0.0.1:39465'}
  shares: {a: 0, b: 300, c: 100}
weights, and other hosts:
  input: 0ab629efcd28aa8d
  lines: ['some x 503 [URX] via_upstream tries=2 host1#1 host2#2']
  places: {a: '127.0.0.1:41451', b: '127.0.0.1:34549'}
what a backend is told of the time for a try:
  input: 0dd70ecf0e7611f4
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 x-envoy-expected-rq-timeout-ms=2000']
  places: {a: '127.0.0.1:46435'}
what a backend is told of the timeout:
  input: f3c474242bedaea2
  lines: ['1 x 200 [-] via_upstream tries=1 a#1 x-envoy-expected-rq-timeout-ms=3000 x-forwarded-proto=http host=what-a-backend-is-told-of-the-timeout.test']
  places: {a: '127.0.0.1:38175'}
when a place is free, the next may go:
  input: 42be07b104440e78
  lines: ['4 x 200 [-] via_upstream tries=1 b#1; 2 x 500 [-] via_upstream tries=1 a#1; 6 x 500 [-] via_upstream tries=1 b#1', '10 x 200 [-] via_upstream tries=1 a#1; 2 x 500 [-] via_upstream tries=1 b#1']
  places: {a: '127.0.0.1:42481', b: '127.0.0.1:42113'}
where hosts are means nothing without detection:
  input: c38646a8611da1ef
  lines: ['some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:45895', b: '127.0.0.1:33841', c: '127.0.0.1:36001', d: '127.0.0.1:36707'}
  shares: {a: 100, b: 100, c: 100, d: 100}
who answers:
  input: b45c5cc8bdbd272d
  lines: ['1 x 200 server=istio-envoy [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:43465'}
with other codes a 500 is none:
  input: 5ff0f218e5dc215a
  lines: ['10 x 200 [-] via_upstream tries=1 b#1; 10 x 500 [-] via_upstream tries=1 a#1']
  places: {a: '127.0.0.1:37109', b: '127.0.0.1:38043'}
with other codes resets are errors still:
  input: 08549abdba64eb93
  lines: ['17 x 200 [-] via_upstream tries=1 b#1; 3 x 503 ''upstream connect error or disconnect/reset before headers. reset reason: connection termination'' [UC] upstream_reset_before_response_started{connection_termination tries=1 a#1']
  places: {a: '127.0.0.1:41567', b: '127.0.0.1:41127'}
'zone and region are ill: another region':
  input: 65ad54070b10aaf9
  lines: [prelude, 'some x 200 [-] via_upstream tries=1 any#1']
  places: {a: '127.0.0.1:42437', b: '127.0.0.1:43269', c: '127.0.0.1:36667', d: '127.0.0.1:40597'}
  shares: {a: 0, b: 0, c: 0, d: 400}
