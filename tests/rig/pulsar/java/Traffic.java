import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.BitSet;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import org.HdrHistogram.Recorder;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.Producer;

/**
 * Timed traffic for the benchmarks, from clients at their defaults. Only a full queue blocks instead of failing.
 *
 * <p>With {@code --to CLUSTER}, each cluster has a consumer, and a message is done when that cluster's has it. Otherwise
 * messages are not batched, and are done at their receipt. Without {@code --rate}, it publishes as fast as they get done.
 * With {@code --replicated}, Pulsar replicates the state of the source's subscription.
 */
final class Traffic {
    private static final int UNFINISHED_MAX = 20_000;

    private final Semaphore window = new Semaphore(UNFINISHED_MAX);
    private final Recorder latencies = new Recorder(3);
    private final BitSet done = new BitSet();
    private final List<Consumer<byte[]>> consumers = new ArrayList<>();
    private final Producer<byte[]> producer;
    private final Thread publisher;
    private volatile boolean isStopping;
    private volatile Throwable failure;

    Traffic(Tool tool, Tool.Options options) throws Exception {
        var source = tool.client(options.words.get(0));
        String topic = options.words.get(1);
        if (options.has("to")) {
            consumers.add(source.newConsumer().topic(topic).subscriptionName("app")
                    .replicateSubscriptionState(options.has("replicated"))
                    .messageListener(Consumer::acknowledgeAsync).subscribe());
            consumers.add(tool.client(options.get("to")).newConsumer().topic(topic).subscriptionName("observer")
                    .messageListener(this::observe).subscribe());
        }
        producer = source.newProducer().topic(topic).enableBatching(options.has("to")).blockIfQueueFull(true).create();
        publisher = new Thread(() -> publish(options.number("rate", 0), (int) options.number("size", 100)));
        publisher.start();
    }

    /** The messages that were done since the last call, and their latency in nanoseconds. */
    Map<String, Long> sample() {
        var interval = latencies.getIntervalHistogram();
        return Map.of("messages", interval.getTotalCount(),
                "p50", interval.getValueAtPercentile(50), "p99", interval.getValueAtPercentile(99));
    }

    /** Fails unless every message gets done exactly once. Returns their number. */
    int stop() throws Exception {
        isStopping = true;
        publisher.join(TimeUnit.MINUTES.toMillis(1));
        if (!window.tryAcquire(UNFINISHED_MAX, 1, TimeUnit.MINUTES) || failure != null) {
            throw new IllegalStateException((UNFINISHED_MAX - window.availablePermits()) + " messages are missing: " + failure);
        }
        producer.close();
        for (var consumer : consumers) {
            consumer.close();
        }
        return done.cardinality();
    }

    /** Latency counts from the time at which a message was due, so a stalled publisher hides nothing. */
    private void publish(long rate, int size) {
        long start = System.nanoTime();
        for (int number = 0; !isStopping; number++) {
            long due = rate == 0 ? System.nanoTime() : start + TimeUnit.SECONDS.toNanos(number) / rate;
            while (System.nanoTime() < due) {
                LockSupport.parkNanos(Math.max(due - System.nanoTime(), 500_000));
            }
            window.acquireUninterruptibly();
            byte[] payload = ByteBuffer.allocate(size).putInt(number).putLong(due).array();
            producer.sendAsync(payload).whenComplete((id, error) -> {
                if (error != null) {
                    failure = error;
                } else if (consumers.isEmpty()) {
                    finish(payload);
                }
            });
        }
    }

    private void observe(Consumer<byte[]> consumer, Message<byte[]> message) {
        finish(message.getData());
        consumer.acknowledgeAsync(message);
    }

    private synchronized void finish(byte[] payload) {
        var fields = ByteBuffer.wrap(payload);
        int number = fields.getInt();
        if (done.get(number)) {
            failure = new IllegalStateException("message " + number + " is repeated");
            return;
        }
        done.set(number);
        latencies.recordValue(System.nanoTime() - fields.getLong());
        window.release();
    }
}
