import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.PulsarClient;

/** Publishes numbered messages at a steady rate. After a broker failure it resends, so the topic needs deduplication. */
final class Load {
    private final ScheduledExecutorService clock = Executors.newSingleThreadScheduledExecutor();
    private final List<CompletableFuture<?>> sent = new ArrayList<>();
    private final Producer<byte[]> producer;
    private final long from;

    Load(PulsarClient client, Tool.Options options) throws Exception {
        from = options.number("from", 0);
        producer = client.newProducer().topic(options.words.get(1)).enableBatching(options.has("batch-ms"))
                .batchingMaxPublishDelay(options.number("batch-ms", 1), TimeUnit.MILLISECONDS)
                .sendTimeout(0, TimeUnit.SECONDS).blockIfQueueFull(true).create();
        Runnable publish = () -> sent.add(producer.sendAsync(Produce.payload(options, from + sent.size())));
        clock.scheduleWithFixedDelay(publish, 0, 1_000_000 / options.number("rate", 500), TimeUnit.MICROSECONDS);
    }

    /** Ends without the broker, and returns the numbers of the confirmed messages. */
    List<Long> abandon() throws Exception {
        clock.shutdownNow();
        clock.awaitTermination(2, TimeUnit.MINUTES);
        List<Long> confirmed = new ArrayList<>();
        for (int index = 0; index < sent.size(); index++) {
            if (sent.get(index).isDone() && !sent.get(index).isCompletedExceptionally()) {
                confirmed.add(from + index);
            }
        }
        producer.close();
        return confirmed;
    }

    /** Waits until every message is stored, and returns the next number. */
    long finish() throws Exception {
        clock.shutdown();
        clock.awaitTermination(2, TimeUnit.MINUTES);
        CompletableFuture.allOf(sent.toArray(CompletableFuture[]::new)).get(2, TimeUnit.MINUTES);
        producer.close();
        return from + sent.size();
    }
}
