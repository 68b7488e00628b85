import io.netty.buffer.Unpooled;
import java.io.BufferedInputStream;
import java.io.DataInputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import org.apache.pulsar.common.api.proto.BaseCommand;

/** A link to a broker that can be cut, lose receipts and damage what is sent. */
final class Proxy {
    private final ServerSocket listener = new ServerSocket(0, 64, InetAddress.getByName("127.0.0.1"));
    private final int target;
    private final List<Socket> sockets = new CopyOnWriteArrayList<>();
    private final Map<String, Integer> seen = new ConcurrentHashMap<>();
    private final AtomicInteger toSpoil = new AtomicInteger();
    private final AtomicInteger toCut = new AtomicInteger();
    private final AtomicInteger toSwallow = new AtomicInteger();
    private volatile boolean refuses;
    private volatile long bytesPerSecond;
    private long busyUntilNanos = System.nanoTime();

    Proxy(int target) throws IOException {
        this.target = target;
        daemon(this::accept);
    }

    int port() {
        return listener.getLocalPort();
    }

    /** Ends every connection; with {@code refuse} also new ones, until it is mended. */
    void cut(boolean refuse) {
        refuses = refuse;
        List<Socket> open = List.copyOf(sockets);
        sockets.removeAll(open);
        open.forEach(Proxy::quiet);
    }

    void mend() {
        refuses = false;
    }

    /** Flips a bit in the payload of a message; 1 is the next. */
    void spoilSend(int which) {
        toSpoil.set(which);
    }

    /** Ends every connection in the place of a message; 1 is the next. */
    void cutAtSend(int which) {
        toCut.set(which);
    }

    void swallowReceipts(int count) {
        toSwallow.set(count);
    }

    /** Limits the bandwidth of all connections together. */
    void limit(long rate) {
        bytesPerSecond = rate;
    }

    /** Reserves the link for so many bytes, and returns the nanoseconds until they have passed. */
    private synchronized long reserve(int bytes) {
        long now = System.nanoTime();
        busyUntilNanos = Math.max(busyUntilNanos, now - 10_000_000) + bytes * 1_000_000_000L / bytesPerSecond;
        return busyUntilNanos - now;
    }

    /** How many commands of each kind have come, both ways. */
    Map<String, Integer> seen() {
        return new TreeMap<>(seen);
    }

    private void accept() {
        while (true) {
            try {
                Socket client = listener.accept();
                sockets.add(client);
                Socket server = new Socket("127.0.0.1", target);
                sockets.add(server);
                if (refuses) {
                    quiet(client);
                    quiet(server);
                    continue;
                }
                client.setTcpNoDelay(true);
                server.setTcpNoDelay(true);
                daemon(() -> carry(client, server, true));
                daemon(() -> carry(server, client, false));
            } catch (IOException e) {
                // The broker is down; the client sees its connection end.
                sockets.forEach(Proxy::quiet);
            }
        }
    }

    /** The limit applies on the client's side, so that the client sees a large frame move. */
    private void carry(Socket from, Socket to, boolean isUpload) {
        try {
            DataInputStream in = new DataInputStream(new BufferedInputStream(from.getInputStream(), 1 << 16));
            OutputStream out = to.getOutputStream();
            while (true) {
                int size = in.readInt();
                byte[] frame = new byte[4 + size];
                ByteBuffer.wrap(frame).putInt(size);
                for (int at = 0; at < size; at += 1 << 14) {
                    int piece = Math.min(1 << 14, size - at);
                    in.readFully(frame, 4 + at, piece);
                    if (isUpload && bytesPerSecond > 0) {
                        LockSupport.parkNanos(reserve(piece));
                    }
                }
                byte[] passed = pass(frame);
                for (int at = 0; passed != null && at < passed.length; at += 1 << 14) {
                    int piece = Math.min(1 << 14, passed.length - at);
                    if (!isUpload && bytesPerSecond > 0) {
                        LockSupport.parkNanos(reserve(piece));
                    }
                    out.write(passed, at, piece);
                }
            }
        } catch (IOException e) {
            quiet(from);
            quiet(to);
        }
    }

    private byte[] pass(byte[] frame) {
        BaseCommand command = new BaseCommand();
        int size = ByteBuffer.wrap(frame).getInt(4);
        command.parseFrom(Unpooled.wrappedBuffer(frame, 8, size), size);
        seen.merge(command.getType().name(), 1, Integer::sum);
        switch (command.getType()) {
            case SEND -> {
                if (toCut.getAndUpdate(n -> Math.max(0, n - 1)) == 1) {
                    cut(false);
                }
                if (toSpoil.getAndUpdate(n -> Math.max(0, n - 1)) == 1) {
                    frame[frame.length - 1] ^= 1;
                }
            }
            case SEND_RECEIPT -> {
                if (toSwallow.getAndUpdate(n -> Math.max(0, n - 1)) > 0) {
                    return null;
                }
            }
            // A broker names its own address, and the client must come back here instead. Pulsar's proxy already sends
            // the client back, and needs the broker's address to forward the connection.
            case LOOKUP_RESPONSE -> {
                var response = command.getLookupTopicResponse();
                if (response.hasBrokerServiceUrl() && !response.isProxyThroughServiceUrl()) {
                    response.setBrokerServiceUrl("pulsar://127.0.0.1:" + port());
                    return frame(command);
                }
            }
            default -> { }
        }
        return frame;
    }

    private static byte[] frame(BaseCommand command) {
        int size = command.getSerializedSize();
        var buffer = Unpooled.buffer(8 + size);
        buffer.writeInt(4 + size).writeInt(size);
        command.writeTo(buffer);
        return Arrays.copyOf(buffer.array(), 8 + size);
    }

    private static void quiet(Socket socket) {
        try {
            socket.close();
        } catch (IOException e) {
            // Closing is all that is wanted.
        }
    }

    private static void daemon(Runnable body) {
        Thread thread = new Thread(body, "proxy");
        thread.setDaemon(true);
        thread.start();
    }
}
