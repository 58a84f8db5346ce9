// Follows the calls of clients/__init__.py. Node.js runs this file with the calls as its argument, and a browser evaluates it.

const sleep = (seconds) => seconds && new Promise((resolve) => setTimeout(resolve, seconds * 1000));
const pattern = (offset, size) => Uint8Array.from({ length: size }, (_, at) => (offset + at) % 251);

async function* pieces(call) {
  let offset = 0;
  for (const [delay, size] of call.upload) {
    await sleep(delay);
    yield pattern(offset, size);
    offset += size;
  }
}

function add(seen, data) {
  for (const byte of data) seen.is_intact &&= byte === seen.size++ % 251;
}

function useWebSocket(call, seen) {
  return new Promise((resolve) => {
    const socket = new WebSocket(call.url.replace("http", "ws"));
    let hasSent = false;
    const closeIfDone = () => hasSent && call.ends_upload && seen.size >= call.download_size && socket.close(1000);
    socket.binaryType = "arraybuffer";
    socket.onopen = async () => {
      seen.status = 101;
      for await (const piece of pieces(call)) if (socket.readyState === socket.OPEN) socket.send(piece);
      hasSent = true;
      closeIfDone();
    };
    socket.onmessage = (event) => (add(seen, new Uint8Array(event.data)), closeIfDone());
    socket.onerror = resolve;
    socket.onclose = (event) => ((seen.is_complete = event.code === 1000), resolve());
  });
}

async function useFetch(call, seen) {
  const controller = new AbortController();
  const size = call.upload.reduce((sum, piece) => sum + piece[1], 0);
  const body = call.method === "POST" ? pattern(0, size) : undefined;
  if (call.quits_after_upload) sleep(call.quit_delay).then(() => controller.abort());
  const response = await fetch(call.url, { method: call.method, body, signal: controller.signal, cache: "no-store" });
  seen.status = response.status;
  const reader = response.body.getReader();
  for (let read; !(read = await reader.read()).done; ) {
    add(seen, read.value);
    if (call.quits_after && seen.size >= call.quits_after) return controller.abort();
  }
  seen.is_complete = true;
}

let session;

function useNode(call, seen) {
  return new Promise((resolve, reject) => {
    const url = new URL(call.url);
    const headers = {};
    if (call.method === "POST" && call.length !== null) headers["content-length"] = call.length;
    if (call.expects) headers.expect = "100-continue";
    let request, quit;
    const receive = (status, response, isComplete) => {
      seen.status = status;
      response.on("data", (data) => (add(seen, data), call.quits_after && seen.size >= call.quits_after && quit()));
      response.on("end", () => ((seen.is_complete = isComplete()), resolve()));
      response.on("error", reject);
    };
    seen.interim = [];
    if (url.protocol === "https:") {
      session ??= require("http2").connect(url.origin, { rejectUnauthorized: false, maxSessionMemory: 100 });
      const controller = new AbortController();
      const pseudo = { ":method": call.method, ":path": url.pathname };
      request = session.request({ ...pseudo, ...headers }, { signal: controller.signal });
      quit = () => (resolve(), controller.abort());
      request.on("headers", (head) => seen.interim.push(head[":status"]));
      request.on("response", (head) => receive(head[":status"], request, () => !request.rstCode));
      request.on("close", resolve);
    } else {
      request = require("http").request(url, { method: call.method, headers });
      quit = () => (resolve(), request.destroy());
      request.on("information", (head) => seen.interim.push(head.statusCode));
      request.on("response", (response) => receive(response.statusCode, response, () => response.complete));
      request.flushHeaders();
    }
    request.on("error", reject);
    const upload = async () => {
      for await (const piece of pieces(call)) if (!request.destroyed) request.write(piece);
      if (call.ends_upload) request.end();
      if (call.quits_after_upload) sleep(call.quit_delay).then(quit);
    };
    call.expects ? request.once("continue", upload) : upload();
  });
}

function callAll(calls) {
  const useHttp = typeof window === "undefined" ? useNode : useFetch;
  return Promise.all(
    calls.map(async (call) => {
      const seen = { status: 0, size: 0, is_intact: true, is_complete: false, error: "" };
      const use = call.is_websocket ? useWebSocket : useHttp;
      const ended = use(call, seen).catch((error) => void (seen.error = String(error)));
      const is_over = await Promise.race([ended.then(() => true), sleep(call.timeout).then(() => false)]);
      return structuredClone({ ...seen, is_over });
    }),
  );
}

if (typeof window === "undefined") {
  callAll(JSON.parse(process.argv[2])).then(async (seen) => {
    // The last resets must leave before the process ends.
    await sleep(0.2);
    process.stdout.write(JSON.stringify(seen), () => process.exit());
  });
} else {
  window.callAll = callAll;
}
