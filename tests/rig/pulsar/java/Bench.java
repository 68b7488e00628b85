import java.nio.ByteBuffer;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.Arrays;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.admin.PulsarAdmin;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.common.naming.TopicName;

/** Times Pulsar's own replicator, and what a consumer sees. */
final class Bench {
    private Bench() {}

    /** Lets a topic's namespace be replicated. Answers the time from the first acknowledgement to the last, and their number. */
    static Object drain(PulsarAdmin admin, String cluster, String topic, String remote) throws Exception {
        long all = admin.topics().getInternalStats(topic).numberOfEntries;
        Admin.replicate(admin, TopicName.get(topic).getNamespace(), Set.of(cluster, remote));
        return time(all, () -> {
            var link = admin.topics().getStats(topic).getReplication().get(remote);
            return link == null ? all : link.getReplicationBacklog();
        });
    }

    private static Map<String, Long> time(long all, Callable<Long> remaining) throws Exception {
        long timed = all;
        long begun = 0;
        long deadline = System.nanoTime() + TimeUnit.MINUTES.toNanos(5);
        for (long backlog = all; backlog > 0; ) {
            if (System.nanoTime() > deadline) {
                throw new IllegalStateException(backlog + " of " + all + " entries are not replicated");
            }
            // Asking costs the broker as much as hundreds of messages, so half of what seems to be left is slept.
            long left = backlog < timed ? (System.nanoTime() - begun) / 1_000_000 * backlog / (timed - backlog) : 0;
            Thread.sleep(Math.max(40, Math.min(left / 2, 500)));
            backlog = remaining.call();
            if (timed == all) {
                timed = backlog;
                begun = System.nanoTime();
            }
        }
        return Map.of("entries", timed, "nanos", System.nanoTime() - begun);
    }

    /**
     * The median age in microseconds of 2,000 messages that begin with their time, after as many that do not count. They are
     * published through {@code from}, 1,000 a second, or else by somebody else.
     */
    static long lag(PulsarClient to, String topic, PulsarClient from) throws Exception {
        var clock = Executors.newSingleThreadScheduledExecutor();
        try (var reader = to.newReader().topic(topic).startMessageId(MessageId.latest).create();
                var producer = from == null ? null : from.newProducer().topic(topic).enableBatching(false).create()) {
            if (producer != null) {
                Runnable publish = () -> producer.sendAsync(ByteBuffer.allocate(100).putLong(now()).array());
                clock.scheduleAtFixedRate(publish, 0, 1, TimeUnit.MILLISECONDS);
            }
            long[] ages = new long[2000];
            for (int i = 0; i < 2 * ages.length; i++) {
                long born = ByteBuffer.wrap(reader.readNext(60, TimeUnit.SECONDS).getData()).getLong();
                ages[i % ages.length] = now() - born;
            }
            Arrays.sort(ages);
            return ages[ages.length / 2];
        } finally {
            clock.shutdownNow();
        }
    }

    private static long now() {
        return ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
    }
}
