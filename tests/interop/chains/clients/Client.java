// Follows the calls of clients/__init__.py with Java's HttpClient. Arguments: the certificate of the CA, and the calls.
// A call has the form NAME=VALUE&NAME=VALUE, because Java has no parser for JSON.

import java.io.FileInputStream;
import java.io.InputStream;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.net.http.WebSocket;
import java.nio.ByteBuffer;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Flow;
import java.util.concurrent.SubmissionPublisher;
import java.util.function.Consumer;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

public class Client extends Thread implements WebSocket.Listener {
    static HttpClient http;
    final Map<String, String> call = new HashMap<>();
    final CompletableFuture<Void> downloaded = new CompletableFuture<>(), closed = new CompletableFuture<>();
    volatile int status, size;
    volatile boolean isIntact = true, isComplete;
    volatile String error = "";

    public static void main(String[] arguments) throws Exception {
        var store = KeyStore.getInstance("JKS");
        store.load(null);
        store.setCertificateEntry(
            "ca", CertificateFactory.getInstance("X.509").generateCertificate(new FileInputStream(arguments[0])));
        var trust = TrustManagerFactory.getInstance("PKIX");
        trust.init(store);
        var tls = SSLContext.getInstance("TLS");
        tls.init(null, trust.getTrustManagers(), null);
        var version = arguments[1].contains("https:") ? HttpClient.Version.HTTP_2 : HttpClient.Version.HTTP_1_1;
        http = HttpClient.newBuilder().version(version).sslContext(tls).build();
        var clients = new ArrayList<Client>();
        for (int at = 1; at < arguments.length; at++) {
            var client = new Client();
            for (var field : arguments[at].split("&")) client.call.put(field.split("=")[0], field.split("=")[1]);
            clients.add(client);
        }
        clients.forEach(Thread::start);
        long deadline = System.currentTimeMillis() + clients.get(0).milliseconds("timeout");
        for (var client : clients) client.join(Math.max(1, deadline - System.currentTimeMillis()));
        // The last resets must leave before the process ends.
        sleep(200);
        System.out.println(clients);
        System.exit(0);
    }

    public String toString() {
        return String.format(
            "{\"status\": %d, \"size\": %d, \"is_intact\": %b, \"is_complete\": %b, \"is_over\": %b, \"error\": \"%s\"}",
            status, size, isIntact, isComplete, !isAlive(), error.replaceAll("[^\\w :.]", " "));
    }

    boolean is(String name) { return call.get(name).equals("True"); }
    int number(String name) { return Integer.parseInt(call.get(name)); }
    long milliseconds(String name) { return (long) (Double.parseDouble(call.get(name)) * 1000); }
    boolean quits() { return number("quits_after") > 0 && size >= number("quits_after"); }

    public void run() {
        try {
            if (is("is_websocket")) useWebSocket(); else useHttp();
        } catch (Exception failure) {
            error = failure.toString();
        }
    }

    void upload(Consumer<ByteBuffer> send) {
        var numbers = call.get("upload").replaceAll("[^0-9.]+", " ").trim().split(" ");
        for (int at = 0, offset = 0; at + 1 < numbers.length; at += 2) {
            pause((long) (Double.parseDouble(numbers[at]) * 1000));
            var piece = new byte[Integer.parseInt(numbers[at + 1])];
            for (int index = 0; index < piece.length; index++) piece[index] = (byte) (offset++ % 251);
            send.accept(ByteBuffer.wrap(piece));
        }
    }

    static void pause(long milliseconds) {
        try { sleep(milliseconds); } catch (InterruptedException failure) { throw new IllegalStateException(failure); }
    }

    void add(ByteBuffer data) {
        while (data.hasRemaining()) isIntact &= (data.get() & 255) == size++ % 251;
    }

    void useHttp() throws Exception {
        var pending = new CompletableFuture<CompletableFuture<HttpResponse<InputStream>>>();
        Runnable quit = () -> {
            if (!is("quits_after_upload")) return;
            pause(milliseconds("quit_delay"));
            pending.join().cancel(true);
        };
        Flow.Publisher<ByteBuffer> pieces = subscriber -> new Thread(() -> {
            var publisher = new SubmissionPublisher<ByteBuffer>(Runnable::run, 16);
            publisher.subscribe(subscriber);
            upload(publisher::submit);
            if (is("ends_upload")) publisher.close();
            quit.run();
        }).start();
        var body = call.get("length").equals("None") ? BodyPublishers.fromPublisher(pieces)
            : number("length") == 0 ? BodyPublishers.noBody() : BodyPublishers.fromPublisher(pieces, number("length"));
        var request = HttpRequest.newBuilder(URI.create(call.get("url"))).expectContinue(is("expects"));
        pending.complete(http.sendAsync(request.method(call.get("method"), body).build(), BodyHandlers.ofInputStream()));
        if (body.contentLength() == 0) quit.run();
        var response = pending.join().get();
        status = response.statusCode();
        try (var stream = response.body()) {
            var buffer = new byte[65536];
            for (int read; !quits() && !isComplete; isComplete = read < 0) {
                add(ByteBuffer.wrap(buffer, 0, Math.max(0, read = stream.read(buffer))));
            }
        }
    }

    void useWebSocket() throws Exception {
        var socket = http.newWebSocketBuilder().buildAsync(URI.create(call.get("url").replace("http", "ws")), this).get();
        status = 101;
        upload(piece -> socket.sendBinary(piece, true).join());
        CompletableFuture.anyOf(downloaded, closed).get();
        if (quits()) {
            socket.abort();
            return;
        }
        if (is("ends_upload")) socket.sendClose(1000, "");
        closed.get();
    }

    public CompletionStage<?> onBinary(WebSocket socket, ByteBuffer data, boolean isLast) {
        add(data);
        if (quits() || size >= number("download_size")) downloaded.complete(null);
        socket.request(1);
        return null;
    }

    public CompletionStage<?> onClose(WebSocket socket, int code, String reason) {
        isComplete = code == 1000;
        closed.complete(null);
        return null;
    }

    public void onError(WebSocket socket, Throwable failure) { closed.completeExceptionally(failure); }
}
